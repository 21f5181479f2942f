"""Generates the native methods of Python, their stubs and asyncio twins, the errors and the types of settings."""

import re

from description import BUCKET_SETTINGS, ERRORS, FIELDS, GROUPS, METHODS, ROOT, Error, Group, Operation, type_name
from kinds import RESULTS, pascal
from layout import Files, indent, lines, listed, rust_file, variant, wrap

IMPORTS = """
    use pyo3::prelude::*;
    use ringkeep_surface::Operation;

    use crate::bucket::Bucket;
    use crate::buffers::{bytes_of};
    use crate::{Named, Object, options};
"""
SETTING_TYPES = {
    "bool": "bool",
    "f64": "float",
    "String": "str",
    "Secret": "str",
    "PathBuf": "PathLike",
    "Vec<String>": "list[str]",
    "Kind": "BucketKind",
} | dict.fromkeys(["u8", "u16", "u32", "u64"], "int")


def docstring(about: str, members: dict[str, str] | None = None) -> str:
    if not members and len(line := f'"""{" ".join(about.split())}"""') <= 112:
        return line
    items = (indent(wrap(f"`{name}`: {text}", ""), 2).replace("  ", "- ", 1) for name, text in (members or {}).items())
    return "\n\n".join(filter(None, [wrap(f'"""{about}', ""), lines(*items)])) + '\n"""'


def parameters(operation: Operation, spell: str, default: str = "={}") -> list[str]:
    """Returns the parameters with the markers `/` and `*`. `spell` formats a name and its type."""

    def one(name: str, kind: str, value: str) -> str:
        return spell.format(name, kind) + (default.format(value) if value else "")

    first, later = (
        [one(each.name, each.kind.python, each.default) for each in operation.arguments if each.kind.positional is wanted]
        for wanted in (True, False)
    )
    keywords, others = [one(*keyword) for keyword in operation.options.keywords], operation.options.others
    rest = [spell.format("**options", f"Unpack[{others}]")] if others else []
    return first + ["/"] * bool(first) + later + ["*"] * bool(keywords) + keywords + rest


def native(operation: Operation) -> str:
    # The method gets None in place of a default. Only the signature for people shows the value.
    signature, shown = (", ".join(parameters(operation, "{}", default)) for default in ("=None", "={}"))
    attribute = [f"signature = ({signature})"]
    if shown != signature:
        attribute.append(f'text_signature = "($self, {shown.replace(chr(34), chr(39))})"')
    declared, operation_code = ["&self", "py: Python<'_>"], variant(operation, "from_python", "let operation = ", ";")
    for each in operation.arguments:
        declared.append(f"{each.name}: Option<&Object<'_>>" if each.default else f"{each.name}: &Object<'_>")
        if each.default:
            code = each.code("from_python")
            defaulted = f"{each.name}.map_or(Ok({each.default}), |{each.name}| {code.removesuffix('?')})?"
            operation_code = operation_code.replace(code, defaulted)
    # A prefix that is None by mistake must not delete all keys.
    strict = "#[pyo3(from_py_with = options::given)] " * (operation.has_range and operation.writes)
    declared += [f"{strict}{name}: Option<&Object<'_>>" for name, _, _ in operation.options.keywords]
    declared += ["options: Option<&Named<'_>>"] * bool(operation.options.others)
    return lines(
        wrap(operation.described(), "/// "),
        listed("#[pyo3(", attribute, ")]"),
        *['#[expect(clippy::too_many_arguments, reason = "they are those of the method in Python")]'] * (len(declared) > 7),
        listed(f"pub(crate) fn {operation.name}(", declared, ") -> PyResult<Py<PyAny>> {"),
        indent(lines(operation_code, f"self.{'run_long' if operation.has_range else 'run'}(py, operation)")),
        "}",
    )


def definition(operation: Operation, keyword: str) -> str:
    typed = ["self", *parameters(operation, "{}: {}", " = {}")]
    head = listed(f"{keyword} {operation.name}(", typed, f") -> {operation.result.python}:", width=116)
    return lines(head, indent(docstring(operation.described())))


def coroutine(operation: Operation) -> str:
    given = [each.name for each in operation.arguments] + [f"{name}={name}" for name, _, _ in operation.options.keywords]
    call = f"outcome = self._native.{operation.name}({', '.join(given + ['**options'] * bool(operation.options.others))})"
    if operation.repeats:
        retry = 'options.get("retry")' if operation.options.others else "retry"
        call = f"try:\n    {call}\nexcept Error as error:\n    mark_repeated(error, {retry})\n    raise"
    # This repeats `settled`, to spare local operations a second coroutine.
    result = "return await end(outcome) if isinstance(outcome, Pending) else outcome"
    return lines(definition(operation, "async def"), indent(call), indent(result))


def async_admin(source: str) -> str:
    """Makes the asyncio twin of the class `ClusterAdmin`."""
    twin = re.search(r"^class ClusterAdmin:\n(?:(?: .*)?\n)+", source, re.M)[0].rstrip()
    for pattern, replacement in [
        (r"\b(ClusterAdmin|Task|Events)\b", r"Aio\1"),
        (r"_ringkeep\.Store", "AioStore"),
        (r"\bIterator\b", "AsyncIterator"),
        (r"self\._store\._", r"await \g<0>"),
        (r"def (?!__init__|events)", "async def "),
    ]:
        twin = re.sub(pattern, replacement, twin)
    return twin


def error_class(error: Error) -> str:
    bases = [ERRORS[error.extends].name if error.extends else "Error"] + [f"builtins.{error.builtin}"] * bool(error.builtin)
    members, mutable = [f'code = "{error.code}"', "retryable = True" * error.retryable], ""
    for name in error.fields:
        declared = FIELDS[name]["python"]
        members.append(f"{name}: {declared.removesuffix(' = {}')}")
        # Errors must not share a dict.
        mutable += f'"{name}": {{}}, ' * declared.endswith("{}")
    parts = [docstring(error.about, {name: FIELDS[name]["about"] for name in error.fields}), lines(*members)]
    if mutable or error.errno:
        body = [f"super().__init__(message, **{f'{{{mutable}**fields}}' if mutable else 'fields'})"]
        body += [f"self.errno = errno.{error.errno}"] * bool(error.errno)
        parts.append(lines('def __init__(self, message: str = "", /, **fields: Any) -> None:', indent(lines(*body))))
    return lines(f"class {error.name}({', '.join(bases)}):", indent("\n\n".join(parts)))


def typed_class(head: str, about: str, members: dict[str, tuple[str, str]]) -> str:
    """Returns a class whose members each have a type and a description."""
    described = docstring(about, {name: text for name, (_, text) in members.items() if text})
    return f"{head}\n{indent(described)}\n\n" + indent(lines(*(f"{name}: {kind}" for name, (kind, _) in members.items())))


def settings_class(group: Group) -> str:
    opening = (ROOT / "python/ringkeep/__init__.py").read_text(encoding="utf-8").split("def open(")[1].split("->")[0]
    # `open` has arguments for the settings that most users need.
    apart = re.findall(r"(\w+):", opening) if group.name == "Settings" else []
    members = {
        each.name: (SETTING_TYPES.get(each.type, type_name(each.type)), each.about)
        for each in group.settings
        if each.name not in apart
    }
    return typed_class(f"class {group.name}(TypedDict, total=False):", group.about, members)


def record_class(operation: Operation) -> str:
    members = {name: (kind.python, "") for name, kind in operation.result.fields}
    about, (first, kind), truth = f"The result of `{operation.name}`: {operation.returns}.", operation.result.fields[0], ""
    # A tuple is always true, so `if` would let every call pass.
    if kind is RESULTS["flag"]:
        about += f" It is true if `{first}` is."
        truth = "\n\n" + indent(f"def __bool__(self) -> bool:\n    return self.{first}")
    return typed_class(f"class {pascal(operation.name)}(NamedTuple):", about, members) + truth


def bucket_classes() -> str:
    settings = BUCKET_SETTINGS.items()
    given = {name: (each.get("python", "float | timedelta | None"), each["about"]) for name, each in settings}
    shown = {"name": ("str", "")} | {name: (each.get("python", "float | None"), "") for name, each in settings}
    about = "Settings of a bucket. Omitted ones have their default in a new bucket, and do not change in an existing one."
    info = "@dataclass(frozen=True, slots=True)\nclass BucketInfo:"
    times, required = ([f'"{name}"' for name, each in settings if ("time" in each) is wanted] for wanted in (True, False))
    names = lines(
        "# The settings that are times. The core has them in milliseconds, with the suffix `_ms`.",
        listed("_TIMES = [", times, "]"),
        "# The settings that cannot be removed.",
        listed("_REQUIRED = [", required, "]"),
    )
    return "\n\n\n".join([
        typed_class("class BucketSettings(TypedDict, total=False):", about, given),
        typed_class(info, "Settings of a bucket, as in `BucketSettings`. Times are in seconds.", shown),
        names,
    ])


def stub(operation: Operation) -> str:
    return re.sub(r"\bT\b", "_T", definition(operation, "def"))


def files() -> Files:
    methods = lines("#[pymethods]\nimpl Bucket {", indent("\n\n".join(map(native, METHODS))), "}")
    names = sorted(f'"{name}"' for name in ["Error", *(error.name for error in ERRORS.values())])
    admin = (ROOT / "python/ringkeep/_admin.py").read_text(encoding="utf-8")
    records = [record_class(operation) for operation in METHODS if operation.result.fields]
    sections = {
        "operations": [operation for operation in METHODS if not operation.strong],
        "strong operations": [operation for operation in METHODS if operation.strong],
    }
    return {
        "bindings/python/src/operations.rs": rust_file("The regular methods of a bucket.", IMPORTS, methods),
        "python/ringkeep/_ringkeep.pyi": {name: lines(*map(stub, some)) for name, some in sections.items()},
        "python/ringkeep/aio.py": {name: "\n\n".join(map(coroutine, some)) for name, some in sections.items()},
        "python/ringkeep/_admin.py": {"settings": bucket_classes(), "twin of ClusterAdmin": async_admin(admin)},
        "python/ringkeep/_types.py": {"types": "\n\n\n".join([*map(settings_class, GROUPS), *records])},
        "python/ringkeep/errors.py": {
            "names": listed("__all__ = [", names, "]"),
            "errors": "\n\n\n".join(map(error_class, ERRORS.values())),
        },
    }
