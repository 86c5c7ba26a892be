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
/// The argument with which this script runs itself.
const PREPROCESS: &str = "preprocess";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    let directory = Path::new(&env::var_os("OUT_DIR").ok_or("OUT_DIR isn't set")?).join("lua");
    if env::args_os().any(|argument| argument == PREPROCESS) {
        return lua_src::Build::new().out_dir(directory).try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed={HASH_SOURCE}");
    let sources = preprocess(&directory)?;
    patch(&sources)?;
    cc::Build::new()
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

/// Writes Lua's preprocessed sources to `directory`, and returns their paths.
///
/// `lua-src` compiles its sources, but doesn't expose them. With `-E` in `CFLAGS`, it writes preprocessed C into its `.o`
/// files. Safe Rust can set that variable only for a child process.
fn preprocess(directory: &Path) -> Result<Vec<PathBuf>> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    let mut flags = env::var_os("CFLAGS").unwrap_or_default();
    flags.push(" -E");
    if !Command::new(env::current_exe()?).arg(PREPROCESS).env("CFLAGS", flags).status()?.success() {
        return Err("the C compiler couldn't preprocess Lua".into());
    }
    let mut sources = Vec::new();
    for entry in fs::read_dir(directory.join("lib"))? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "o") {
            let source = directory.join(entry.file_name()).with_extension("i");
            fs::rename(entry.path(), &source)?;
            sources.push(source);
        }
    }
    // A fixed order keeps the build reproducible.
    sources.sort();
    Ok(sources)
}

fn patch(sources: &[PathBuf]) -> Result<()> {
    for path in sources {
        let source = fs::read_to_string(path)?;
        if let Some((before, after)) = source.split_once(ANCHOR) {
            return Ok(fs::write(path, [before, ANCHOR, PATCH, after].concat())?);
        }
    }
    Err(format!("Lua's sources have no `{ANCHOR}` to patch").into())
}
