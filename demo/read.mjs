// Reads files through a client of `RINGKEEP_CONNECT`: `read.mjs < keys`. Prints the SHA-256 of each value, or a dash.
import { createHash } from 'node:crypto'
import { createInterface } from 'node:readline'
import ringkeep from 'ringkeep'

const client = await ringkeep.fromEnv()
const files = client.bucket('files')
const show = async (keys) => {
  const values = await files.getMany(keys)
  const line = (value) => (value === undefined ? '-' : createHash('sha256').update(value).digest('hex'))
  process.stdout.write(values.map((value) => line(value) + '\n').join(''))
}
try {
  let batch = []
  for await (const key of createInterface({ input: process.stdin })) {
    batch.push(key)
    if (batch.length === 64) await show(batch.splice(0))
  }
  await show(batch)
} finally {
  await client.close()
}
