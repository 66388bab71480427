// Preloaded into JavaScript actions. Some actions, such as create-pull-request, ignore GITHUB_API_URL and connect to
// the forge, which does not know the job's token. This hook sends those connections to the job's gateway as plain HTTP.
"use strict";
const diagnostics = require("diagnostics_channel");
const http = require("http");
const net = require("net");
const tls = require("tls");

// `hosts` has the form ["name:port"]. gateway.py appends the call.
function redirect(hosts, port, header) {
  const connect = net.connect;
  const wrap = (original, event, defaultPort) =>
    function (options, ...rest) {
      if (!hosts.includes(`${options?.host ?? options?.servername}:${options?.port || defaultPort}`)) {
        return original.call(this, options, ...rest);
      }
      options.socket?.destroy(); // a tunnel through a proxy
      const socket = connect(port, "127.0.0.1");
      if (event !== "connect") socket.once("connect", () => socket.emit(event));
      if (typeof rest[0] === "function") socket.once(event, rest[0]);
      return socket;
    };
  net.connect = net.createConnection = wrap(connect, "connect", 80);
  tls.connect = wrap(tls.connect, "secureConnect", 443);

  // The header tells the relay that this process can use the forge's own URLs. It is added for `http` and for `fetch`.
  const gateway = `127.0.0.1:${port}`;
  const addRequest = http.Agent.prototype.addRequest;
  http.Agent.prototype.addRequest = function (request, options, ...rest) {
    if (`${options?.host}:${options?.port}` === gateway && !request.headersSent) request.setHeader(header, "1");
    return addRequest.call(this, request, options, ...rest);
  };
  // The reference keeps the channel, and with it the subscription, from being collected.
  redirect.channel = diagnostics.channel("undici:request:create");
  redirect.channel.subscribe(({ request }) => {
    if (String(request.origin).replace(/\/$/, "") === `http://${gateway}`) request.addHeader(header, "1");
  });
}
