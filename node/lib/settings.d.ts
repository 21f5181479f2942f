// Settings of a node, with the names of the settings file. docs/SETTINGS.md explains each of them.

/** TLS certificates, as paths of PEM files or as PEM text. A client with a token needs only `ca`. */
export interface TlsConfig {
  /** Certificate of this process, followed by any intermediate certificates. */
  readonly cert?: string | undefined
  /** Private key of this process. */
  readonly key?: string | undefined
  /** Certificate authority of the cluster. All certificates that it has signed are accepted. */
  readonly ca: string
  /** For nodes: the TOML file with accepted tokens, which `ringkeep token` writes. */
  readonly tokens?: string | undefined
}

/** How long a node waits for others, and how often it contacts them. */
export interface TimeoutSettings {
  peer_ms?: number | undefined
  connect_ms?: number | undefined
  close_ms?: number | undefined
  gossip_interval_ms?: number | undefined
}

/** Limits of data, requests and clocks. A node refuses requests that exceed them. */
export interface LimitSettings {
  key_bytes?: number | undefined
  value_bytes?: number | undefined
  record_bytes?: number | undefined
  siblings?: number | undefined
  version_vector_entries?: number | undefined
  clock_skew_ms?: number | undefined
  record_age_ms?: number | undefined
  client_requests?: number | undefined
  requests_in_flight?: number | undefined
  frame_bytes?: number | undefined
  connections?: number | undefined
  connections_per_address?: number | undefined
  fallback_bytes?: number | undefined
}

/**
 * How nodes repair replicas that lack writes, and how much traffic this may cause. Higher rates
 * restore replicas sooner, and leave less to other requests. They are in bytes per second.
 */
export interface RepairSettings {
  handoff_in_flight_max?: number | undefined
  anti_entropy_interval_ms?: number | undefined
  cross_dc_bytes_per_second_max?: number | undefined
}

/** How a node stores data on disk. */
export interface StorageSettings {
  sync_interval_ms?: number | undefined
  memtable_bytes?: number | undefined
  block_cache_bytes?: number | undefined
  clock_lease_ms?: number | undefined
}

/** The settings of a node. Times are in milliseconds, and sizes in bytes. */
export interface Settings {
  path?: string | undefined
  listen?: string | undefined
  advertise?: string | undefined
  seeds?: string[] | undefined
  expect?: number | undefined
  ephemeral?: boolean | undefined
  remove_after_ms?: number | undefined
  cluster_name?: string | undefined
  create?: boolean | undefined
  attach?: boolean | undefined
  replace?: string | undefined
  location?: string | undefined
  capacity?: number | undefined
  durability?: 'sync' | 'interval' | undefined
  partitions?: number | undefined
  n?: number | undefined
  kind?: 'strong' | 'eventual' | undefined
  admin?: string | undefined
  secret?: string | undefined
  insecure?: boolean | undefined
  timeout_ms?: number | undefined
  slow_log_ms?: number | undefined
  protocol_version_max?: number | undefined
  threads?: number | undefined
  memory_bytes?: number | undefined
  tls?: TlsConfig | undefined
  timeouts?: TimeoutSettings | undefined
  limits?: LimitSettings | undefined
  repair?: RepairSettings | undefined
  storage?: StorageSettings | undefined
}
