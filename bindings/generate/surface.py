"""Generates the enum of operations, its dispatch to the core, and the numbers of errors."""

from description import ERRORS, OPERATIONS, Operation
from kinds import pascal
from layout import Files, indent, lines, listed, rust_file, wrap

IMPORTS = """
    use std::time::{Duration};

    use bytes::Bytes;
    use ringkeep_store::{ReadOptions, ScanOptions, WriteOptions};

    use crate::bucket::{BucketHandle, each, json, put_many};
    use crate::feed::publish;
    use crate::jobs;
    use crate::op::Op;
    use crate::reply::Reply;
    use crate::strong::LockOptions;
"""


def declaration(operation: Operation) -> str:
    fields = (f"{name}: {kind}" for name, kind in operation.fields("rust"))
    return lines(wrap(operation.about, "/// "), listed(f"{pascal(operation.name)} {{ ", fields, " },"))


def arm(operation: Operation) -> str:
    pattern = f"Operation::{pascal(operation.name)} {{ {', '.join(name for name, _ in operation.fields('rust'))} }} =>"
    retry = "options.retry.clone()" if operation.repeats else "None"
    start = f"self.write({retry}, " if operation.writes else "self.read("
    call = operation.call
    if operation.result and operation.result.fields:
        fields = ", ".join(f"result.{name}.into()" for name, _ in operation.result.fields)
        record = f'let result = call.await?;\nOk(("{pascal(operation.name)}", vec![{fields}]))'
        call = lines("{", indent(lines(f"let call = {call};", "async move {", indent(record), "}")), "}")
    return lines(pattern, indent(f"{start}|bucket| {call}),"))


def files() -> Files:
    enum = lines(
        "/// An operation of a bucket, with its arguments and checked options.",
        "#[derive(Debug)]",
        '#[expect(missing_docs, reason = "the fields are the arguments that each variant describes")]',
        "pub enum Operation {",
        indent(lines(*map(declaration, OPERATIONS))),
        "}",
    )
    dispatch = lines(
        "impl BucketHandle {",
        "    /// Prepares the call of the core that carries out an operation.",
        "    pub(crate) fn dispatch(&self, operation: Operation) -> Op<Reply> {",
        "        match operation {",
        indent(lines(*map(arm, OPERATIONS)), 12),
        "        }\n    }\n}",
    )
    return {
        "bindings/surface/src/operations.rs": rust_file("All operations of a bucket.", IMPORTS, enum, dispatch),
        "bindings/surface/src/errors.rs": {"numbers": lines(*(f'({e.number}, c"{e.code}"),' for e in ERRORS.values()))},
    }
