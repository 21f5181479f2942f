/**
 * The plugin for Next.js.
 *
 * @module
 */

/**
 * Takes and returns what `next.config` exports: an object, a function or a promise. It keeps Ringkeep out of the bundles,
 * and lets a built server answer with 503 until `fromEnv` has returned, unless it has `RINGKEEP_CONNECT`. Without it, an
 * ephemeral replica refuses to open.
 */
export function withRingkeep<const Config extends object>(config?: Config): Config
