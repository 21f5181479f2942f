"""Generates the functions of C with their asynchronous twins, and the methods and exceptions of C++.

cbindgen then makes ringkeep.h from the functions.
"""

from description import ERRORS, METHODS, Error, Operation
from kinds import RESULTS
from layout import Files, indent, lines, listed, rust_file, translated, variant, wrap

IMPORTS = """
    use std::ffi::c_void;

    use ringkeep_surface::{Operation, Reply, Result};

    use crate::asynchronous::{Completed, rk_done, rk_op, rk_queue, start};
    use crate::bucket::{Output, fields, read, rk_bucket, write};
    use crate::entry::{rk_entry, rk_receipt};
    use crate::input;
    use crate::types::{rk_bytes, rk_error, rk_opts, rk_range, rk_status};
"""
SAFETY = "// SAFETY: the caller passes NULL or valid pointers."
#: Exceptions that have the values of a key, and so are written by hand.
WITH_VALUES = {"CONFLICT", "CONDITION_FAILED"}


def exported(about: str, name: str, declared: list[str], body: str) -> str:
    head = listed(f'pub unsafe extern "C" fn {name}(', ["b: *mut rk_bucket", *declared], ") -> rk_status {")
    return lines(wrap(about, "/// "), "#[unsafe(no_mangle)]", head, indent(lines(SAFETY, f"unsafe {{ {body} }}")), "}")


def record(operation: Operation) -> list[str]:
    """Returns the struct for a result with several fields, and its conversion."""
    result = operation.result
    fields = [(name + "_ms" * (kind is RESULTS["duration"]), kind.c) for name, kind in result.fields]
    names = [name for name, _ in fields]
    struct = lines(
        f"/// The result of rk_{operation.name}.\n#[repr(C)]",
        '#[expect(missing_docs, reason = "the function describes them")]',
        listed(f"pub struct {result.c} {{ ", (f"pub {name}: {kind}" for name, kind in fields), " }"),
    )
    conversion = lines(
        f"let [{', '.join(names)}] = fields(reply)?;",
        listed("Ok(Self { ", (f"{name}: Output::of({name})?" for name in names), " })"),
    )
    none = listed("const NONE: Self = Self { ", (f"{name}: 0" for name in names), " };")
    body = lines(none + "\n", "fn of(reply: Reply) -> Result<Self> {", indent(conversion), "}")
    return [struct, lines(f"impl Output for {result.c} {{", indent(body), "}")] if fields else []


def functions(operation: Operation) -> str:
    name, result = operation.name, operation.result
    declared = [each.code("c") for each in operation.arguments]
    spelled = {each.name: text.split(":")[0] for each, text in zip(operation.arguments, declared, strict=True)}
    declared += ["range: *const rk_range"] * operation.has_range + ["o: *const rk_opts"]
    given = ", ".join(text.split(":")[0] for text in declared)
    about = translated(operation.about, lambda word: spelled.get(word, word), lambda error: f"RK_{error.code}")
    about += f" *out gets {operation.returns}.{' out may be NULL.' * operation.writes}" * bool(result.c)
    about += f" {operation.options.about_c}"
    out, outs = ("out", [f"out: *mut {result.c}"]) if result.c else ("std::ptr::null_mut::<()>()", [])
    call = f'{"write" if operation.writes else "read"}("{name}", b, {out}, err, || {name}_operation({given}, false))'
    blocking = exported(about, f"rk_{name}", [*declared, *outs, "err: *mut rk_error"], call)
    twin = exported(
        f"Like rk_{name}, but returns at once: see rk_get_async. {result.about_async}",
        f"rk_{name}_async",
        [*declared, "q: *mut rk_queue", "cb: rk_done", "user: *mut c_void", "op: *mut *mut rk_op"],
        f"start(b, q, cb, user, op, || {name}_operation({given}, true), Completed::of)",
    )
    head = listed(f"unsafe fn {name}_operation(", [*declared, "event_loop: bool"], ") -> Result<Operation> {")
    # A deletion of many keys must not ignore a condition.
    check = lines(SAFETY, "unsafe { input::check_clear(o)? };") * (operation.has_range and operation.writes)
    made = lines(head, indent(lines(check, SAFETY, variant(operation, "from_c", "Ok(unsafe { ", " })"))), "}")
    return "\n\n".join([*record(operation), blocking, twin, made])


def method(operation: Operation) -> str:
    result = operation.result
    declared = [each.code("cpp") + f" = {each.default}" * bool(each.default) for each in operation.arguments]
    declared += ["const Range &range = {}"] * operation.has_range + ["const Options &options = {}"]
    given = ["bucket_.get()", *(each.code("to_c") for each in operation.arguments), *["&keys"] * operation.has_range]
    body = lines(
        "rk_range keys = range.raw();" * operation.has_range,
        "rk_opts opts = options.raw();",
        f"{result.out}out{{}};" * bool(result.c),
        "detail::check([&](rk_error *error) {",
        f"  return rk_{operation.name}({', '.join(given)}, &opts, {'&out, ' * bool(result.c)}error);",
        "});",
        f"return {result.from_c or 'out'};" * bool(result.c),
    )
    head = f"{result.cpp} {operation.cpp_name}({', '.join(declared)}){' const' * (not operation.writes)} {{"
    return lines(wrap(translated(operation.described(), str, lambda error: error.name), "// ", 118), head, indent(body, 2), "}")


def exception(error: Error) -> str:
    about = wrap(error.about.replace("`", ""), "// ", 120)
    if not error.extends:
        return lines(about, f"using {error.name} = ErrorOf<RK_{error.code}>;")
    base = ERRORS[error.extends].name
    return lines(about, f"class {error.name} : public {base} {{", " public:", f"  using {base}::{base};", "};")


def files() -> Files:
    about = "The regular operations of a bucket, each with its asynchronous twin."
    # A conflict is no failure in C.
    failures = [error for error in ERRORS.values() if error.number < 0]
    return {
        "ffi/src/operations.rs": rust_file(about, IMPORTS, *map(functions, METHODS)),
        "include/ringkeep.hpp": {
            "operations": lines(*(method(operation) for operation in METHODS if not operation.strong)),
            "strong operations": lines(*(method(operation) for operation in METHODS if operation.strong)),
        },
        "include/ringkeep_errors.hpp": {
            "errors": lines(*(exception(error) for error in ERRORS.values() if error.code not in WITH_VALUES)),
            "cases": lines(*(f"case RK_{error.code}: throw {error.name}(error);" for error in failures)),
        },
    }
