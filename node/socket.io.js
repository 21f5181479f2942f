'use strict'
// An adapter for Socket.IO, on top of publish and subscribe. `socket.io.d.ts` documents it.

const { setTimeout: sleep } = require('node:timers/promises')
const { Adapter, ClusterAdapterWithHeartbeat, MessageType } = require('socket.io-adapter')
const { checkNames } = require('./lib/options.js')

/** Packets that may wait for their turn. More are refused. */
const WAITING_MAX = 100_000
/** Characters of small packets that share a message. As UTF-8, they stay below the 1 MiB of `publish`. */
const BATCH_MAX = 256 * 1024

class RingkeepAdapter extends ClusterAdapterWithHeartbeat {
  #bucket
  #channel
  #onError
  #closed = new AbortController()
  #waiting = []
  #sending

  constructor(namespace, store, { bucket = 'default', prefix = 'socket.io:', onError = process.emitWarning, ...heartbeats }) {
    super(namespace, heartbeats)
    this.#bucket = store.bucket(bucket, { codec: 'utf8' })
    this.#channel = prefix + namespace.name
    this.#onError = onError
    // Socket.IO up to 4.8.1 never calls `init`.
    queueMicrotask(() => this.#listen())
  }

  init() {}

  // The base class would serve the sockets of this server only after the cluster has answered.

  broadcast(packet, opts) {
    this.#tell(MessageType.BROADCAST, opts, { packet })
    Adapter.prototype.broadcast.call(this, packet, opts)
  }

  addSockets(opts, rooms) {
    this.#tell(MessageType.SOCKETS_JOIN, opts, { rooms })
    Adapter.prototype.addSockets.call(this, opts, rooms)
  }

  delSockets(opts, rooms) {
    this.#tell(MessageType.SOCKETS_LEAVE, opts, { rooms })
    Adapter.prototype.delSockets.call(this, opts, rooms)
  }

  disconnectSockets(opts, close) {
    this.#tell(MessageType.DISCONNECT_SOCKETS, opts, { close })
    Adapter.prototype.disconnectSockets.call(this, opts, close)
  }

  #tell(type, { rooms, except = [], flags }, data) {
    if (!flags?.local) this.publish({ type, data: { ...data, opts: { rooms: [...rooms], except: [...except], flags } } })
  }

  /** Receives the packets of the other servers, until the adapter or the store closes. */
  async #listen() {
    const { signal } = this.#closed
    while (!signal.aborted) {
      try {
        const messages = await this.#bucket.subscribe(this.#channel, { signal })
        super.init()
        for await (const { value, missed } of messages) {
          if (missed) this.#onError(new Error(`ringkeep: packets on ${this.#channel} may have been lost`))
          for (const line of value.split('\n')) this.#receive(line)
        }
      } catch (error) {
        if (signal.aborted || error.code === 'RINGKEEP_CLOSED') return
        this.#onError(error)
        await sleep(1000, undefined, { ref: false })
      }
    }
  }

  #receive(line) {
    try {
      this.onMessage(JSON.parse(line, revive))
    } catch (error) {
      // A listener of the application may throw. That must not cost the packets after this one.
      this.#onError(error)
    }
  }

  async close() {
    this.#closed.abort()
    super.close()
    await this.#sending
  }

  async doPublish(message) {
    const line = JSON.stringify(message, replace)
    if (this.#waiting.length >= WAITING_MAX) return this.#onError(new Error(`ringkeep: too many packets wait for ${this.#channel}`))
    await new Promise((sent) => {
      this.#waiting.push({ line, sent })
      this.#sending ??= this.#send()
    })
  }

  doPublishResponse(_requester, response) {
    return this.doPublish(response)
  }

  /** Publishes one message at a time, because only this keeps their order. */
  async #send() {
    while (this.#waiting.length > 0) {
      let size = 0
      const fitting = this.#waiting.findIndex(({ line }) => (size += line.length + 1) > BATCH_MAX)
      const batch = this.#waiting.splice(0, fitting < 0 ? Infinity : Math.max(1, fitting))
      await this.#bucket.publish(this.#channel, batch.map(({ line }) => line).join('\n')).catch(this.#onError)
      for (const { sent } of batch) sent()
    }
    this.#sending = undefined
  }
}

/** JSON has no binary data, so the first letter of each string says whether it is text or base64. */
function replace(key, value) {
  const raw = this[key]
  if (ArrayBuffer.isView(raw)) return `b${Buffer.from(raw.buffer, raw.byteOffset, raw.byteLength).toString('base64')}`
  if (raw instanceof ArrayBuffer) return `b${Buffer.from(raw).toString('base64')}`
  return typeof value === 'string' ? `t${value}` : value
}

function revive(_key, value) {
  if (typeof value !== 'string') return value
  return value[0] === 'b' ? Buffer.from(value.slice(1), 'base64') : value.slice(1)
}

function createAdapter(store, o = {}) {
  checkNames(o, ['bucket', 'prefix', 'onError', 'heartbeatInterval', 'heartbeatTimeout'])
  // Socket.IO calls this with `new`, so it cannot be an arrow function.
  return function (namespace) {
    return new RingkeepAdapter(namespace, store, o)
  }
}

module.exports = { createAdapter }
