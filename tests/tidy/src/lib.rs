//! Style rules that no compiler checks: headers, names and language. Each rule is a pure function from a
//! file to findings. `tests/tidy/repository.rs` runs all of them over every file in git.

pub mod prose;
pub mod source;
pub mod text;

pub use source::{Finding, Language, Source};

/// All rules, in the order in which their findings are listed.
pub const RULES: [fn(&Source) -> Vec<Finding>; 9] = [
    text::header,
    text::unfinished,
    text::module_name,
    text::machine,
    text::unbiased_select,
    prose::relative_sentence,
    prose::relative_name,
    prose::relative_text,
    prose::markdown_width,
];
