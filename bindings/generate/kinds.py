"""The kinds of arguments, options and results in api.toml, and how each language spells and converts them.

In the code of an argument, `$` stands for its name.
"""

from dataclasses import dataclass, replace


def pascal(name: str) -> str:
    return name.title().replace("_", "")


def camel(name: str) -> str:
    return name[0] + pascal(name)[1:]


@dataclass(frozen=True)
class Argument:
    #: The type in `Operation`.
    rust: str
    #: The type in Python, and the conversion in Rust.
    python: str = ""
    from_python: str = ""
    #: Whether Python refuses it as a keyword.
    positional: bool = False
    #: The type in TypeScript, the check in JavaScript, the type that the addon gets, and its conversion.
    typescript: str = ""
    javascript: str = ""
    napi: str = "Octets"
    from_napi: str = "$.0"
    #: The parameter in C, as Rust declares it, and its conversion.
    c: str = "$: rk_bytes"
    from_c: str = 'input::bytes($, "the $")?'
    #: The parameter in C++, and the argument for C.
    cpp: str = "std::string_view $"
    to_c: str = "detail::bytes($)"


KEY = Argument(
    rust="Bytes",
    python="Key",
    from_python='bytes_of($, "$")?',
    positional=True,
    typescript="Bytes",
    javascript="checkBytes('the $', $)",
)
VALUE = replace(
    KEY,
    python="T | Value",
    from_python="self.view.codec.encode($)?",
    typescript="Input<V>",
    javascript="this.#view.codec.encode($)",
)
ARGUMENTS = {
    # A text or bytes, whatever the codec of the bucket.
    "key": KEY,
    # A value that the codec encodes.
    "value": VALUE,
    # The end of a value. JSON has none.
    "suffix": replace(
        VALUE,
        from_python="self.view.codec.encode_suffix($)?",
        typescript="Bytes",
        javascript="encodeSuffix(this.#view.codec, $)",
    ),
    "list": Argument(rust="Vec<Bytes>", napi="Vec<Octets>", from_napi="arguments::list($)"),
    # A signed number of 64 bits. JavaScript passes it as text, because its numbers have only 53.
    "integer": Argument(
        rust="i64",
        python="int",
        from_python='options::whole("$", $)?',
        typescript="number",
        javascript="options.integer('$', $)",
        napi="String",
        from_napi='arguments::integer("$", &$)?',
        c="$: i64",
        from_c="$",
        cpp="std::int64_t $",
        to_c="$",
    ),
    # A length of time, at least 0.
    "duration": Argument(
        rust="Duration",
        python="Seconds",
        from_python='options::duration("$", $)?',
        typescript="number",
        javascript="options.duration('$', $)",
        napi="f64",
        from_napi='ringkeep_surface::options::duration("$", $)?',
        c="$_ms: i64",
        from_c='ringkeep_surface::options::duration("$", $_ms as f64)?',
        cpp="std::chrono::milliseconds $",
        to_c="$.count()",
    ),
    # A number of things, at least 0.
    "count": Argument(
        rust="u64",
        python="int",
        from_python='options::count("$", $)?',
        typescript="number",
        javascript="options.count('$', $)",
        napi="f64",
        from_napi='ringkeep_surface::options::count("$", $)?',
        c="$: u64",
        from_c="$",
        cpp="std::uint64_t $",
        to_c="$",
    ),
    "text": Argument(rust="String", napi="String", from_napi="$"),
}


def optional(kind: Argument) -> Argument:
    """An argument that the caller may leave out. Only operations that are written by hand have one."""
    if kind.from_napi.endswith("?"):
        from_napi = f"$.map(|$| {kind.from_napi[:-1]}).transpose()?"
    else:
        from_napi = "$" if kind.from_napi == "$" else f"$.map(|$| {kind.from_napi})"
    return Argument(rust=f"Option<{kind.rust}>", napi=f"Option<{kind.napi}>", from_napi=from_napi)


ARGUMENTS |= {f"{name}?": optional(kind) for name, kind in ARGUMENTS.items()}


@dataclass(frozen=True)
class Options:
    #: The type in `Operation`.
    rust: str
    #: The keywords in Python with their types and defaults, the type of all others, and the conversion in Rust.
    keywords: tuple[tuple[str, str, str], ...] = ()
    others: str = ""
    from_python: str = ""
    #: The type in TypeScript, the arguments that JavaScript passes, their declaration in the addon, and the conversion.
    typescript: str = ""
    javascript: tuple[str, ...] = ()
    napi: tuple[str, ...] = ("json: Option<String>",)
    from_napi: str = ""
    #: The conversion from C, and its description.
    from_c: str = ""
    about_c: str = ""


OPTIONS = {
    "read": Options(
        rust="ReadOptions",
        others="ReadOptions",
        from_python="options::read(options)?",
        typescript="ReadOptions",
        javascript=("options.readOptions(o)",),
        from_napi="arguments::read(json)?",
        from_c="input::read_options(o, event_loop)?",
    ),
    "write": Options(
        rust="WriteOptions",
        keywords=(("context", "Context | None", "None"),),
        others="WriteOptions",
        from_python="options::write(options, context)?",
        typescript="WriteOptions",
        javascript=("options.writeOptions(o)", "options.contextOf(o)"),
        napi=("json: Option<String>", "context: Option<Octets>"),
        from_napi="arguments::write(json, context)?",
        from_c="input::write_options(o, event_loop)?",
    ),
    "range": Options(
        rust="ScanOptions",
        keywords=(("prefix", "Key", 'b""'),),
        from_python="options::range(&self.caller, [prefix, None, None], None, None)?",
        typescript="ScanOptions",
        javascript=("...options.scanOptions(o)",),
        napi=("json: Option<String>", "bounds: Vec<Octets>"),
        from_napi="arguments::range(json, bounds)?",
        from_c="input::scan_options(range, o, event_loop)?",
        about_c="range NULL: all keys.",
    ),
    "lock": Options(rust="LockOptions", from_napi="arguments::lock(json)?"),
}
CHANGE_OPTIONS = {"ttl": "Seconds | None", "timeout": "Seconds | None", "retry": "str | None"}


def change_options(names: list[str]) -> Options:
    """Some of the options that all writes in strong buckets have."""
    quoted = [f"'{name}'" for name in [*names, "signal"]]
    given = ", ".join(name if name in names else "None" for name in CHANGE_OPTIONS)
    return Options(
        rust="WriteOptions",
        keywords=tuple((name, CHANGE_OPTIONS[name], "None") for name in names),
        from_python=f"options::change({given})?",
        typescript="ChangeOptions" if len(names) == len(CHANGE_OPTIONS) else f"Pick<ChangeOptions, {' | '.join(quoted)}>",
        javascript=(f"options.changeOptions(o, [{', '.join(quoted)}])",),
        from_napi="arguments::write(json, None)?",
        from_c="input::unconditional_options(o, event_loop)?",
        about_c=f"Options: {', '.join(name if name == 'retry' else f'{name}_ms' for name in names)}.",
    )


@dataclass(frozen=True)
class Result:
    python: str
    typescript: str
    #: The type behind the pointer `out` in C, as Rust declares it and as C++ does, and the type in C++.
    c: str
    out: str
    cpp: str
    #: Converts the decoded reply in JavaScript.
    javascript: str = ""
    #: Describes the result of an asynchronous call in C, unless that is obvious.
    about_async: str = ""
    #: Converts `out` in C++, unless it has the right type.
    from_c: str = ""
    #: The fields of a record.
    fields: tuple[tuple[str, "Result"], ...] = ()


NUMBER = "The value of the entry is the result, as decimal text."
ENTRY = ("*mut rk_entry", "rk_entry *")
RESULTS = {
    "nothing": Result("None", "void", "", "", "void"),
    # The siblings of the key. JavaScript needs the key for the error of a conflict.
    "entry": Result("Entry[T]", "Entry<V>", *ENTRY, "Entry", "(raw) => new Entry(raw, key, this.#view)", from_c="Entry(out)"),
    # A value or none, which the codec decodes. C gets an entry with one sibling or none.
    "value": Result("T | None", "V | undefined", *ENTRY, "std::optional<std::string>", from_c="detail::value(Entry(out))"),
    "receipt": Result("Receipt", "Receipt", "*mut rk_receipt", "rk_receipt *", "Receipt", from_c="Receipt(out)"),
    "integer": Result("int", "number", "i64", "std::int64_t ", "std::int64_t", about_async=NUMBER),
    "count": Result("int", "number", "u64", "std::uint64_t ", "std::uint64_t", about_async=NUMBER),
    "flag": Result("bool", "boolean", "i32", "std::int32_t ", "bool", about_async='The value of the entry is "1" or "0".', from_c="out != 0"),
    # Seconds in Python, otherwise milliseconds.
    "duration": Result("float", "number", "i64", "std::int64_t ", "std::chrono::milliseconds", "", NUMBER, "std::chrono::milliseconds(out)"),
}


def record(operation: str, kinds: dict[str, str]) -> Result:
    """A result with several fields, each a count, a flag or a duration."""
    fields = tuple((name, RESULTS[kind]) for name, kind in kinds.items())
    names, struct = ", ".join(camel(name) for name in kinds), f"rk_{operation}_result"
    return Result(
        python=f"_types.{pascal(operation)}",
        typescript=f"{{ {'; '.join(f'{camel(name)}: {kind.typescript}' for name, kind in fields)} }}",
        c=struct,
        out=f"{struct} ",
        cpp=struct,
        javascript=f"({{ values: [{names}] }}) => ({{ {names} }})",
        about_async="The entry has one value for each field, as decimal text.",
        fields=fields,
    )
