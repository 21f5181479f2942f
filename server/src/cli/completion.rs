//! Tab completion of the shell: commands, options, buckets, members and keys.

use std::borrow::Cow;
use std::time::Duration;

use clap::{Arg, Command};
use ringkeep::{Client, ScanOptions};
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hinter, HistoryHinter};
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use tokio::runtime::Handle;

/// Maximum number of keys to offer.
const KEYS_MAX: u64 = 100;
/// Time limit for reading the keys.
const TIMEOUT: Duration = Duration::from_millis(500);
const LEVELS: [&str; 6] = [
    "one",
    "quorum",
    "all",
    "local_one",
    "local_quorum",
    "each_quorum",
];

/// Completes command lines, with names and keys from a cluster.
pub(super) struct Completion {
    grammar: Command,
    client: Client,
    runtime: Handle,
    earlier: HistoryHinter,
}

/// Completion candidates at a position of the line.
#[derive(PartialEq, Eq, Debug, Default)]
struct Candidates {
    /// Matching commands, options or values.
    words: Vec<String>,
    /// Name of the argument at this position.
    argument: Option<String>,
    /// Bucket that the line has named so far.
    bucket: Option<String>,
}

impl Completion {
    pub(super) fn new(mut grammar: Command, client: Client, runtime: Handle) -> Self {
        grammar.build();
        Self {
            grammar,
            client,
            runtime,
            earlier: HistoryHinter::new(),
        }
    }

    fn offers(&self, candidates: Candidates, begun: &str) -> Vec<String> {
        let of_ring = match candidates.argument.as_deref() {
            Some("key" | "prefix") => {
                self.keys(candidates.bucket.as_deref().unwrap_or("default"), begun)
            }
            Some("bucket" | "name") => {
                let buckets = self.client.buckets().unwrap_or_default();
                buckets.into_iter().map(|bucket| bucket.name).collect()
            }
            Some("id") => self.client.topology().map_or_else(Vec::new, |topology| {
                topology
                    .members
                    .values()
                    .map(|member| member.id.clone())
                    .collect()
            }),
            Some("consistency") => LEVELS.map(str::to_owned).to_vec(),
            _ => Vec::new(),
        };
        let words = candidates.words.into_iter().chain(of_ring);
        words.filter(|word| word.starts_with(begun)).collect()
    }

    fn keys(&self, bucket: &str, prefix: &str) -> Vec<String> {
        let options = ScanOptions {
            prefix: prefix.to_owned().into(),
            limit: Some(KEYS_MAX),
            ..ScanOptions::default()
        };
        let mut scan = self.client.bucket(bucket).scan(options);
        let mut keys = Vec::new();
        let reading = async {
            while let Ok(Some(item)) = scan.next().await {
                if let Ok(key) = String::from_utf8(item.key.to_vec()) {
                    keys.push(key);
                }
            }
        };
        self.runtime.block_on(async {
            // After the time limit, offer the keys read so far.
            let _in_time = self.client.env().deadline(TIMEOUT).limit(reading).await;
        });
        keys
    }
}

/// Parses the words before the cursor according to the command grammar.
fn candidates(grammar: &Command, before: &[String], begun: &str) -> Candidates {
    let mut command = grammar;
    let mut arguments = 0;
    let mut open = None::<&Arg>;
    let mut candidates = Candidates::default();
    for word in before {
        if let Some(option) = open.take() {
            if option.get_id() == "bucket" {
                candidates.bucket = Some(word.clone());
            }
        } else if word.starts_with('-') {
            open = command
                .get_arguments()
                .find(|option| is_called(option, word));
            open = open.filter(|option| option.get_action().takes_values());
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            arguments = 0;
        } else {
            arguments += 1;
        }
    }
    if open.is_none() && begun.starts_with('-') {
        let names = command.get_arguments().filter_map(Arg::get_long);
        candidates.words = names.map(|name| format!("--{name}")).collect();
        return candidates;
    }
    if open.is_none() && arguments == 0 {
        candidates.words = command
            .get_subcommands()
            .map(|command| command.get_name().to_owned())
            .collect();
    }
    if let Some(argument) = open.or_else(|| command.get_positionals().nth(arguments)) {
        let values = argument.get_possible_values().into_iter();
        candidates
            .words
            .extend(values.map(|value| value.get_name().to_owned()));
        candidates.argument = Some(argument.get_id().to_string());
    }
    candidates
}

fn is_called(option: &Arg, word: &str) -> bool {
    let long = option
        .get_long()
        .is_some_and(|name| word.strip_prefix("--") == Some(name));
    long || option
        .get_short()
        .is_some_and(|name| word.strip_prefix('-') == Some(name.to_string().as_str()))
}

/// Returns the start of the last word: after the last space outside quotes.
fn last_word(line: &str) -> usize {
    let mut start = 0;
    let mut quote = None;
    for (at, letter) in line.char_indices() {
        match quote {
            Some(open) if open == letter => quote = None,
            Some(_) => {}
            None if letter == '\'' || letter == '"' => quote = Some(letter),
            None if letter == ' ' => start = at + 1,
            None => {}
        }
    }
    start
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let line = line.get(..at).unwrap_or(line);
        let start = last_word(line);
        let (before, begun) = line.split_at(start);
        let before = shlex::split(before).unwrap_or_default();
        let begun = begun.trim_start_matches(['\'', '"']);
        let offers = self
            .offers(candidates(&self.grammar, &before, begun), begun)
            .into_iter();
        // Skip names with control characters: they could manipulate the terminal, and zero bytes cannot be
        // quoted.
        let mut pairs: Vec<_> = offers
            .filter(|offer| !offer.contains(char::is_control))
            .filter_map(|display| {
                let replacement = shlex::try_quote(&display).ok()?.into_owned();
                Some(Pair {
                    display,
                    replacement,
                })
            })
            .collect();
        if let [only] = pairs.as_mut_slice() {
            only.replacement.push(' ');
        }
        Ok((start, pairs))
    }
}

/// Suggests the rest of an earlier line with the same beginning, in grey. The right arrow key accepts it.
impl Hinter for Completion {
    type Hint = String;

    fn hint(&self, line: &str, at: usize, context: &Context<'_>) -> Option<String> {
        self.earlier.hint(line, at, context)
    }
}

impl Highlighter for Completion {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        format!("\x1b[2m{hint}\x1b[m").into()
    }
}

impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::arguments::Arguments;
    use super::{candidates, last_word};

    #[test]
    fn each_place_of_a_line_is_known() {
        let mut grammar = Arguments::command();
        grammar.build();
        let at = |line: &str| {
            let (before, begun) = line.split_at(last_word(line));
            candidates(&grammar, &shlex::split(before).unwrap(), begun)
        };
        assert!(at("").words.contains(&"get".to_owned()));
        assert!(at("get --cons").words.contains(&"--consistency".to_owned()));
        assert!(at("buckets ").words.contains(&"drop".to_owned()));
        assert_eq!(
            at("buckets create carts --kind ").words,
            ["strong", "eventual"]
        );
        for (line, argument, bucket) in [
            ("get us", Some("key"), None),
            ("get -b carts 'a b", Some("key"), Some("carts")),
            ("put k ", Some("value"), None),
            ("get k --bucket ", Some("bucket"), None),
            ("get --json ", Some("key"), None),
            ("buckets clear ", Some("name"), None),
            ("buckets drop ", Some("name"), None),
            ("cluster leave ", Some("id"), None),
            ("get k more ", None, None),
        ] {
            let candidates = at(line);
            assert_eq!(
                (candidates.argument.as_deref(), candidates.bucket.as_deref()),
                (argument, bucket),
                "{line}"
            );
        }
    }

    #[test]
    fn a_quoted_word_goes_on_after_a_space() {
        assert_eq!(
            [
                last_word("get k"),
                last_word("get 'a b"),
                last_word("get 'a b' ")
            ],
            [4, 4, 10]
        );
    }
}
