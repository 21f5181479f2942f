//! Parses the cases of the behaviour suite, as specified in its README. Unknown words are errors, so that no
//! step is skipped silently.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ringkeep_ring::BucketSettings;
use serde::Deserialize;
use serde_json::{Map, Value};

/// A file of cases.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Suite {
    #[serde(rename = "about")]
    _about: String,
    pub(crate) cases: Vec<Case>,
}

/// A test case.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) setup: Setup,
    #[serde(default)]
    pub(crate) skip: BTreeMap<String, String>,
    pub(crate) steps: Vec<Step>,
}

/// The state before the first step.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Setup {
    pub(crate) store: Kind,
    #[serde(default)]
    pub(crate) settings: Map<String, Value>,
    #[serde(default)]
    pub(crate) buckets: Vec<BucketSettings>,
    #[serde(default = "three")]
    pub(crate) size: usize,
    #[serde(default = "three_replicas")]
    pub(crate) n: u32,
}

fn three() -> usize {
    3
}

fn three_replicas() -> u32 {
    3
}

/// The kind of store that a case starts with.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Memory,
    Durable,
    Cluster,
    None,
}

/// A step: an operation on a store, its arguments, and the expected result.
#[derive(Deserialize)]
pub(crate) struct Step {
    pub(crate) op: String,
    #[serde(default = "main_store")]
    pub(crate) store: String,
    pub(crate) bucket: Option<String>,
    #[serde(default)]
    pub(crate) options: Map<String, Value>,
    pub(crate) expect: Option<Map<String, Value>>,
    pub(crate) save: Option<String>,
    #[serde(default)]
    pub(crate) until: bool,
    #[serde(flatten)]
    pub(crate) arguments: Map<String, Value>,
}

fn main_store() -> String {
    "main".to_owned()
}

impl Step {
    /// Returns a required argument.
    pub(crate) fn argument(&self, name: &str) -> Result<&Value, String> {
        self.arguments
            .get(name)
            .ok_or_else(|| format!("{} lacks its argument {name}", self.op))
    }

    /// Returns a required text argument.
    pub(crate) fn text(&self, name: &str) -> Result<&str, String> {
        self.argument(name)?
            .as_str()
            .ok_or_else(|| format!("{name} of {} is no text", self.op))
    }

    /// Returns a required BYTES argument.
    pub(crate) fn bytes(&self, name: &str) -> Result<Bytes, String> {
        bytes(self.argument(name)?)
    }

    /// Returns an optional BYTES argument, empty by default.
    pub(crate) fn bytes_or_empty(&self, name: &str) -> Result<Bytes, String> {
        self.arguments.get(name).map_or(Ok(Bytes::new()), bytes)
    }

    /// Returns an optional number.
    pub(crate) fn number<T: TryFrom<u64>>(&self, name: &str) -> Option<T> {
        self.arguments.get(name)?.as_u64()?.try_into().ok()
    }

    /// Returns an optional time.
    pub(crate) fn time(&self, name: &str) -> Option<Duration> {
        self.number(name).map(Duration::from_millis)
    }

    /// Returns a required list argument.
    pub(crate) fn list(&self, name: &str) -> Result<&Vec<Value>, String> {
        self.argument(name)?
            .as_array()
            .ok_or_else(|| format!("{name} of {} is no list", self.op))
    }

    /// Fails if the step has an argument that its operation does not support.
    pub(crate) fn only(&self, names: &[&str]) -> Result<(), String> {
        match self
            .arguments
            .keys()
            .find(|name| !names.contains(&name.as_str()))
        {
            Some(unknown) => Err(format!("{} has no argument {unknown}", self.op)),
            None => Ok(()),
        }
    }
}

/// Converts BYTES as the suite specifies them.
pub(crate) fn bytes(value: &Value) -> Result<Bytes, String> {
    let fault = || format!("{value} is no BYTES");
    if let Some(text) = value.as_str() {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let object = value.as_object().ok_or_else(fault)?;
    if let Some(hex) = object.get("hex").and_then(Value::as_str) {
        let digits: Option<Vec<u8>> = (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok())
            .collect();
        return digits.map(Bytes::from).ok_or_else(fault);
    }
    match (
        object.get("repeat").and_then(Value::as_str),
        object.get("count").and_then(Value::as_u64),
    ) {
        (Some(part), Some(count)) => Ok(Bytes::from(
            part.repeat(usize::try_from(count).map_err(|e| e.to_string())?),
        )),
        _ => Err(fault()),
    }
}

/// Converts a list of BYTES.
pub(crate) fn bytes_list(value: &Value) -> Result<Vec<Bytes>, String> {
    value
        .as_array()
        .ok_or_else(|| format!("{value} is no list"))?
        .iter()
        .map(bytes)
        .collect()
}

/// Converts an item: a key and a value.
pub(crate) fn pair(item: &Value) -> Result<(Bytes, Bytes), String> {
    match (item.get(0), item.get(1)) {
        (Some(key), Some(value)) => Ok((bytes(key)?, bytes(value)?)),
        _ => Err("an item is a key and a value".to_owned()),
    }
}

/// Loads all cases of a directory, sorted by file.
pub(crate) fn load(directory: &Path) -> Result<Vec<(String, Case)>, String> {
    let listed =
        std::fs::read_dir(directory).map_err(|e| format!("{}: {e}", directory.display()))?;
    let mut paths: Vec<_> = listed
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .collect();
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "json"));
    paths.sort();
    let mut cases = Vec::new();
    for path in paths {
        let text =
            std::fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let suite: Suite =
            serde_json::from_str(&text).map_err(|e| format!("{}: {e}", path.display()))?;
        let file = path
            .file_stem()
            .map(|stem| stem.to_string_lossy().into_owned())
            .unwrap_or_default();
        cases.extend(suite.cases.into_iter().map(|case| (file.clone(), case)));
    }
    Ok(cases)
}
