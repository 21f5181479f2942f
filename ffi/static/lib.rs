//! The static library `libringkeep.a`. It is a crate of its own, so that the demo need not build it.

use ringkeep_c as _;
