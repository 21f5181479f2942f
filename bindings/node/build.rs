//! Replaces the path of the build by a name, which the linker for macOS writes into the library. On Linux, keeps the
//! library loaded after its last worker thread has ended, because it may have a handler for SIGTERM.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("macos") => {
            println!("cargo:rustc-cdylib-link-arg=-Wl,-install_name,@rpath/ringkeep.node");
        }
        Ok("linux") => println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete"),
        _ => {}
    }
}
