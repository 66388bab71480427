#!/usr/bin/env node
// A js-libp2p node for a local test DHT. Reads JSON lines: `{"dial": ADDRESS}`, `{"provide": CID}`, `{"find": CID}`.
// node dht.js SEED

import { createInterface } from 'node:readline'
import { identify } from '@libp2p/identify'
import { kadDHT, passthroughMapper } from '@libp2p/kad-dht'
import { ping } from '@libp2p/ping'
import { multiaddr } from '@multiformats/multiaddr'
import { CID } from 'multiformats/cid'
import { Identity } from './identity.js'
import { makeNode } from './session.js'

const TIMEOUT_MS = 10_000

const [seed] = process.argv.slice(2)
const emit = (message) => console.log(JSON.stringify(message))
const dht = kadDHT({ protocol: '/ipfs/lan/kad/1.0.0', clientMode: false, peerInfoMapper: passthroughMapper })
const node = await makeNode(new Identity(Buffer.from(seed, 'hex')), {
  listen: ['/ip4/127.0.0.1/tcp/0'], services: { dht, identify: identify(), ping: ping() }
})

const commands = {
  async dial (address, signal) {
    await node.dial(multiaddr(address), { signal })
    emit({ dialled: address })
  },
  async provide (cid, signal) {
    await node.contentRouting.provide(CID.parse(cid), { signal })
    emit({ provided: cid })
  },
  async find (cid, signal) {
    const providers = []
    for await (const provider of node.contentRouting.findProviders(CID.parse(cid), { signal })) {
      providers.push(provider.id.toString())
    }
    emit({ providers })
  }
}

process.once('SIGTERM', () => node.stop().then(() => process.exit()))
emit({ peer: node.peerId.toString(), addresses: node.getMultiaddrs().map(String) })
for await (const line of createInterface({ input: process.stdin })) {
  for (const [command, argument] of Object.entries(JSON.parse(line))) {
    await commands[command](argument, AbortSignal.timeout(TIMEOUT_MS)).catch((error) => emit({ error: error.message }))
  }
}
