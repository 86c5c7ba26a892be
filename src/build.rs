//! Links `allocator.c` into the `orbweb` binary.

const SOURCE: &str = "src/allocator.c";

fn main() -> Result<(), std::env::VarError> {
    let headers = std::env::var("DEP_MIMALLOC_INCLUDE_DIR")?;
    println!("cargo::rerun-if-changed={SOURCE}");
    // Nothing calls it, so the linker wouldn't take it from a library.
    for object in cc::Build::new().file(SOURCE).include(headers).compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
    Ok(())
}
