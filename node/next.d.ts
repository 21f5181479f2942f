/**
 * The plugin for Next.js 15.5 and later.
 *
 * @module
 */

/**
 * Takes and returns what `next.config` exports: an object, a function or a promise. It keeps Ringkeep out of the bundles,
 * and lets an ephemeral replica answer with 503 until `fromEnv` has returned. Without it, such a replica refuses to open.
 */
export function withRingkeep<const Config extends object>(config?: Config): Config
