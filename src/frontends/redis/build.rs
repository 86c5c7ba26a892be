//! Compiles Lua 5.1 with one patch: the hash of a string covers all its bytes.
//!
//! Lua interns every string, but hashes at most 31 of its bytes. Long strings that differ only in an ID, such as the jobs
//! of a queue, then collide, and a script that reads them takes quadratic time.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The statement of `lstring.c` that precedes its hash loop, and the code that is inserted after it.
const ANCHOR: &str = "size_t step = (l>>5)+1;";
const PATCH: &str =
    "unsigned orbweb_string_hash(const char *, size_t); h ^= orbweb_string_hash(str, l);";
const HASH_SOURCE: &str = "script/string_hash.c";
/// A package whose only dependency has Lua's sources. The version must equal that in the workspace's manifest.
const LOCATOR: &str = r#"
package = { name = "locator", edition = "2024" }
lib.path = "unused.rs"
dependencies.lua-src = "=551.1.1"
[workspace]
"#;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed={HASH_SOURCE}");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR isn't set")?);
    let lua = lua_directory(&out)?;

    let mut sources = Vec::new();
    for entry in fs::read_dir(&lua)? {
        let path = entry?.path();
        if path.ends_with("lstring.c") {
            sources.push(write_patched(&path, &out)?);
        } else if path.extension().is_some_and(|extension| extension == "c") {
            sources.push(path);
        }
    }
    // A fixed order keeps the build reproducible.
    sources.sort();

    cc::Build::new()
        .include(lua)
        .define("LUA_USE_POSIX", None)
        .files(sources)
        .file(HASH_SOURCE)
        .warnings(false)
        // Optimise in debug builds, too, because their scripts have the same CPU time limit.
        .opt_level(2)
        // The linker reads this library before `mlua`, and would skip the functions that `mlua` needs.
        .link_lib_modifier("+whole-archive")
        .try_compile("lua")?;
    Ok(())
}

/// Asks cargo where it has unpacked `lua-src`, which doesn't expose that path. For the workspace's own manifest,
/// `cargo metadata` would download the dependencies of all tests.
fn lua_directory(out: &Path) -> Result<PathBuf> {
    let locator = out.join("Cargo.toml");
    fs::write(&locator, LOCATOR)?;
    let output = Command::new(env::var_os("CARGO").ok_or("CARGO isn't set")?)
        .args(["metadata", "--offline", "--format-version=1", "--manifest-path"])
        .arg(locator)
        .output()?;
    if !output.status.success() {
        return Err(format!(
            "cargo can't find lua-src: {}",
            String::from_utf8_lossy(&output.stderr)
        )
        .into());
    }

    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages
        .find(|package| package["name"] == "lua-src")
        .ok_or("cargo doesn't list lua-src")?;
    let manifest = package["manifest_path"].as_str().ok_or("lua-src has no manifest")?;
    Ok(Path::new(manifest).with_file_name("lua-5.1.5"))
}

/// Writes a patched copy of `lstring.c` to `out`, and returns its path.
fn write_patched(original: &Path, out: &Path) -> Result<PathBuf> {
    let source = fs::read_to_string(original)?;
    let (before, after) =
        source.split_once(ANCHOR).ok_or(format!("lstring.c has no `{ANCHOR}` to patch"))?;

    let patched = out.join("lstring.c");
    fs::write(&patched, [before, ANCHOR, PATCH, after].concat())?;
    Ok(patched)
}
