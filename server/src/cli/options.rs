//! The options that all commands for a cluster share.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};

use super::duration;
use ringkeep_base::settings::check_path;

/// Parses a path, and refuses URLs.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_path("it", &path).map(|()| path))
}

#[derive(Args, Clone, Debug)]
pub(super) struct ClientOptions {
    /// Addresses of one or more members. By default those in RINGKEEP_SEEDS, or ringkeep://127.0.0.1:7400.
    #[arg(
        short,
        long,
        env = "RINGKEEP_CONNECT",
        // The URI can contain a token or a secret.
        hide_env_values = true,
        value_name = "URI",
        global = true
    )]
    pub(super) connect: Option<String>,
    /// A data directory on this machine, in place of --connect. An application may have it open.
    #[arg(long, value_name = "DIR", value_parser = path(), global = true)]
    pub(super) path: Option<PathBuf>,
    /// Time limit of each request, such as 500ms, 2s or 1m. Also that of wait, and of repair, leave, remove
    /// and drop, which then continue in the background.
    #[arg(long, value_parser = duration::parse, value_name = "TIME", global = true)]
    pub(super) timeout: Option<Duration>,
    /// Print JSON.
    #[arg(long, global = true)]
    pub(super) json: bool,
}
