// The header and the sign-in page for people without a machine.

import { post, useLiveQuery } from "./api.js";
import { LINK, withQuery } from "./router.js";
import { Button, ErrorMessage, html, useEffect } from "./components.js";

// The server passes only the key, so that a crafted URL cannot put text on the page.
const SIGN_IN_ERRORS = new Map([
  ["expired", "The sign-in has expired, or was started in another browser."],
  ["denied", "The forge did not authorize the sign-in."],
  ["forge", "The forge did not confirm the sign-in. If this persists, ask an admin to check the daemon's log."],
  ["no-access", "Your account can read none of the repositories that run here."],
  ["unavailable", "This machine may not sign people in. Ask an admin to give it the role vouch."],
]);

/** `target` keeps the router from handling the link. */
const SignInLink = ({ next, kind = null }) => html`<a class=${kind} target="_self" href=${withQuery("/sign-in", { next })}>Sign in</a>`;

export function RemoteHeader({ path, name, signedIn, tabs }) {
  const { data } = useLiveQuery(signedIn ? "/session" : null, (change) => change.coterie);
  useEffect(() => {
    if (name) document.title = `${name} · Coterie`;
  }, [name]);
  const signOut = () => post("/sign-out").then(() => location.assign("/"));
  return html`<header>
    ${tabs.length
      ? html`<nav aria-label="Pages">
          ${tabs.map(([to, label]) => html`<a key=${to} href=${to} aria-current=${to === path ? "page" : null}>${label}</a>`)}
        </nav>`
      : html`<p class="brand"><b>Coterie</b></p>`}
    <div class="account">
      ${data?.person ? html`<b>${data.person}</b><${Button} kind="quiet" onPress=${signOut}>Sign out<//>` : null}
      ${LINK && data?.has_sign_in ? html`<${SignInLink} next="/runs/${LINK.run}" />` : null}
    </div>
    ${data?.is_incomplete ? html`<p class="notice" role="status">The forge did not confirm all your permissions, so repositories may be missing.</p>` : null}
  </header>`;
}

export function RemoteSignedOut() {
  if (LINK) return html`<h1>This link has been revoked</h1>`;
  const message = SIGN_IN_ERRORS.get(new URLSearchParams(location.search).get("error"));
  return html`<section class="signed-out">
    <h1>Sign in</h1>
    <p>Use your account on the forge to see the runs of your repositories.</p>
    <${ErrorMessage} error=${message && { message }} />
    <${SignInLink} kind="sign-in" next=${message ? "/" : location.pathname + location.search + location.hash} />
  </section>`;
}
