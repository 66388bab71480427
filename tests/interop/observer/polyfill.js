// js-libp2p 3 targets Node 22; this is the only feature it needs that Node 20 lacks.

Promise.withResolvers ??= function () {
  const parts = {}
  parts.promise = new this((resolve, reject) => Object.assign(parts, { resolve, reject }))
  return parts
}
