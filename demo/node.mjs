// Cluster member in Node.js, which the variables `RINGKEEP_*` configure: `node.mjs DIRECTORY`. Prints one line when
// it is ready, and hands over its data when its standard input ends.
import { text } from 'node:stream/consumers'
import ringkeep from 'ringkeep'

const db = await ringkeep.fromEnv(process.argv[2])
try {
  console.log('ready')
  await text(process.stdin)
} finally {
  await db.close()
}
