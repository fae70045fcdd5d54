//! Compiles Lua 5.1.5 from the `lua-src` crate, with two patches. See decision 0118, "Lua is
//! patched while it is built".

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The core, and the libraries that the sandbox uses.
const UNITS: &str = "lapi lauxlib lbaselib lcode ldebug ldo ldump lfunc lgc llex lmathlib lmem \
                     lobject lopcodes lparser lstate lstring lstrlib ltable ltablib ltm lundump \
                     lvm lzio";

/// A unit, a text that it must contain exactly once after preprocessing, and the replacement.
const PATCHES: [(&str, &str, &str); 2] = [
    // A hook must never lower the limit of the running frame. A collection in the hook would shrink
    // the stack to that limit, and free registers that the function still uses.
    ("ldo", "L->ci->top = L->top + 20;", "if (L->ci->top < L->top + 20) L->ci->top = L->top + 20;"),
    // Hash every byte: of a short string as Redis does, and of a long one with a faster function.
    // A step beyond the length skips Lua's own loop.
    (
        "lstring",
        "size_t step = (l>>5)+1;",
        "extern unsigned int flaredb_hash(const char *, size_t); size_t step = 1; \
         if (l > 512) { h = flaredb_hash(str, l); step = l + 1; }",
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/vm/hash.c");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Unoptimized, Lua is too slow for the time limit of scripts.
    let opt_level = env::var("OPT_LEVEL")?.replace('0', "1");
    let preprocessed = preprocess(&out.join("stock"), &opt_level)?;
    let mut build = cc::Build::new();
    for unit in UNITS.split_ascii_whitespace() {
        let suffix = format!("{unit}.o");
        let path = preprocessed.iter().find(|path| path.to_string_lossy().ends_with(&suffix));
        let mut text = fs::read_to_string(path.ok_or(format!("lua-src did not build {unit}.c"))?)?;
        for (_, old, new) in PATCHES.iter().filter(|patch| patch.0 == unit) {
            if text.matches(old).count() != 1 {
                return Err(format!("cannot patch {unit}.c: expected `{old}` exactly once").into());
            }
            text = text.replace(old, new);
        }
        let path = out.join(format!("{unit}.i"));
        fs::write(&path, prefix_symbols(text))?;
        build.file(path);
    }
    // Lua lets integers from scripts overflow. A panic unwinds through its frames.
    build.flag("-fwrapv").flag("-funwind-tables").file("src/vm/hash.c");
    Ok(build.opt_level_str(&opt_level).warnings(false).try_compile("flaredb_lua")?)
}

/// Returns the preprocessed source files. `lua-src` offers only to compile its sources, so it runs
/// with the flag `-E`, which makes each object file a text.
fn preprocess(directory: &Path, opt_level: &str) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let flags = env::var("CFLAGS").unwrap_or_default();
    let is_debug = env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    let assertions = if is_debug { "-Dlua_assert=assert" } else { "" };
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    // SAFETY: this program has one thread.
    unsafe { env::set_var("CFLAGS", format!("{flags} -E {assertions}")) };
    let artifacts = lua_src::Build::new()
        .out_dir(directory)
        .opt_level(opt_level)
        .debug(is_debug)
        .try_build(lua_src::Lua51)?;
    // SAFETY: as above.
    unsafe { env::set_var("CFLAGS", flags) };
    fs::read_dir(artifacts.lib_dir())?.map(|entry| Ok(entry?.path())).collect()
}

/// Renames Lua's symbols, so that an embedder can also link a Lua of its own.
fn prefix_symbols(text: String) -> String {
    let families = ('A'..='Z').map(String::from).chain(["".into(), "open".into()]);
    families.fold(text, |text, family| {
        text.replace(&format!("lua{family}_"), &format!("flaredb_lua{family}_"))
    })
}
