//! What programs rely on that were built earlier, or from another language: the header, the
//! exported symbols and the Rust code say the same, and nothing of an earlier version has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use leasehold_protocol::error::ErrorCode;

use crate::support::{
    Build, build, command, compiler, include_dir, is_installed, lib_dir, package_dir, run, work_dir,
};

/// What the first release with this soname promised. Only ever gets more lines: `UPDATE=1` writes
/// it.
const RECORD: &str = "tests/library/abi.txt";

/// Codes that no call of the C library can return: of operators, of other requests, and those that
/// the library handles itself.
const NOT_FOR_C: &str = "
    frame_too_large bad_checksum unknown_kind handshake_expected auth_failed foreign_disk
    proof_required unsupported_mode internal_command no_such_node number_below_floor
    number_beyond_window number_conflict already_begun not_in_use not_delayed node_id_used
    member_change_under_way not_a_member last_voter too_many_members member_change_over
    node_not_fresh no_majority_left node_unreachable resync node_removed backup_gone invalid_config
    policy_refused
";

fn header() -> String {
    let path = package_dir().join("include/leasehold.h");
    // Without comments.
    let text = fs::read_to_string(path).expect("UTF-8");
    let mut code = String::new();
    for (n, part) in text.split("/*").enumerate() {
        code += if n == 0 { part } else { part.split_once("*/").expect("comments end").1 };
    }
    code
}

/// Names and values of all constants in enums.
fn constants(header: &str) -> BTreeMap<String, i64> {
    let items = header.split([',', '{', '}']).filter_map(|item| item.split_once(" = "));
    let known = |(name, value): (&str, &str)| {
        let name = name.trim().strip_prefix("LEASEHOLD_")?;
        Some((name.to_owned(), value.trim().parse().ok()?))
    };
    items.filter_map(known).collect()
}

/// Names of the functions that the header declares and does not define.
fn functions(header: &str) -> BTreeSet<String> {
    let outside = header
        .split(';')
        .filter(|part| !part.contains("typedef") && !part.contains("static inline"));
    let names = outside.filter_map(|part| {
        let declaration = part.trim().lines().last().map(|_| part.trim())?;
        let before = declaration.strip_suffix(')')?.split_once('(')?.0;
        before.rsplit([' ', '*']).next().filter(|name| name.starts_with("leasehold_"))
    });
    names.map(str::to_owned).collect()
}

#[test]
fn only_the_functions_of_the_header_are_exported() {
    let library = lib_dir().join("libleasehold.so.0");
    let symbols = run(Command::new("nm").args(["-D", "--defined-only"]).arg(&library));
    let symbols = String::from_utf8(symbols.stdout).expect("it prints text");
    let exported = symbols.lines().filter_map(|line| line.rsplit(' ').next());
    let exported: BTreeSet<String> = exported.map(str::to_owned).collect();
    assert_eq!(exported, functions(&header()));
    let dynamic = run(Command::new("readelf").arg("-d").arg(&library));
    let dynamic = String::from_utf8_lossy(&dynamic.stdout).into_owned();
    assert!(dynamic.contains("[libleasehold.so.0]"), "no soname: {dynamic}");
}

#[test]
fn codes_are_the_protocols_and_the_librarys() {
    let mut codes = constants(&header());
    codes.retain(|name, _| !name.starts_with("EVENT_"));
    let mut known: BTreeMap<String, i64> = BTreeMap::new();
    let not_for_c: BTreeSet<&str> = NOT_FOR_C.split_whitespace().collect();
    for code in ErrorCode::ALL.iter().filter(|code| !not_for_c.contains(code.name())) {
        known.insert(code.name().to_uppercase(), code.0.into());
    }
    let own = fs::read_to_string(package_dir().join("src/ffi/error.rs")).expect("UTF-8");
    for line in own.lines().filter(|line| line.ends_with("\";")) {
        let Some((name, rest)) = line.trim().split_once(" = ") else { continue };
        let number = rest.split(',').next().and_then(|number| number.parse().ok());
        known.insert(name.to_owned(), number.expect("a number"));
    }
    assert_eq!(codes, known);
}

#[test]
fn events_have_the_numbers_of_the_header() {
    let source = fs::read_to_string(package_dir().join("src/ffi/events.rs")).expect("UTF-8");
    let (_, kinds) = source.split_once("enum EventKind {").expect("it is there");
    let mut known = BTreeMap::new();
    for line in kinds.lines().take_while(|line| *line != "}").filter(|line| line.contains(" = ")) {
        let (name, number) = line.trim().trim_end_matches(',').split_once(" = ").expect("both");
        let mut constant = "EVENT".to_owned();
        for letter in name.chars() {
            constant.extend(letter.is_uppercase().then_some('_'));
            constant.push(letter.to_ascii_uppercase());
        }
        known.insert(constant, number.parse().expect("a number"));
    }
    let mut constants = constants(&header());
    constants.retain(|name, _| name.starts_with("EVENT_"));
    assert_eq!(constants, known);
}

/// A C declaration of each exported function, made from its Rust source.
fn declarations() -> String {
    let mut found = String::new();
    for entry in fs::read_dir(package_dir().join("src/exports")).expect("readable") {
        let source = fs::read_to_string(entry.expect("readable").path()).expect("UTF-8");
        for part in source.split("extern \"C\" fn leasehold_").skip(1) {
            let signature = part.split_once(" {\n").expect("a body").0;
            let (name, rest) = signature.split_once('(').expect("arguments");
            let (arguments, result) =
                rest.rsplit_once(") -> ").unwrap_or_else(|| (rest.trim_end_matches(')'), "c_void"));
            let arguments: Vec<String> = arguments
                .split(',')
                .filter_map(|argument| Some(c_type(argument.split_once(": ")?.1)))
                .collect();
            let arguments =
                if arguments.is_empty() { "void".to_owned() } else { arguments.join(", ") };
            writeln!(found, "{} leasehold_{name}({arguments});", c_type(result)).expect("memory");
        }
    }
    found
}

fn c_type(rust: &str) -> String {
    let rust = rust.trim();
    if let Some(target) = rust.strip_prefix("*mut ") {
        return format!("{} *", c_type(target));
    }
    if let Some(target) = rust.strip_prefix("*const ") {
        return format!("const {} *", c_type(target));
    }
    if let Some(kind) = rust.strip_prefix("Handle<") {
        return format!("leasehold_{}", kind.trim_end_matches('>').to_lowercase());
    }
    let name = match rust {
        "bool" => "bool",
        "c_int" => "int",
        "c_char" => "char",
        "c_void" => "void",
        "i64" => "int64_t",
        "u32" => "uint32_t",
        "Texts" => "const char *const *",
        "KeyHandler" => "leasehold_key_handler",
        "Want" => "leasehold_want",
        "AnswerReport" => "leasehold_answer",
        "GrantReport" => "leasehold_grant",
        "AcquisitionReport" => "leasehold_acquisition",
        "MetricsReport" => "leasehold_metrics",
        "u64" => "uint64_t",
        "usize" => "size_t",
        "Handler" => "leasehold_handler",
        "ErrorReport" => "leasehold_error",
        "LockOptions" => "leasehold_options",
        other => panic!("no C type is known for {other}"),
    };
    name.to_owned()
}

fn compile_declarations(build: Build) {
    let declarations = declarations();
    assert_eq!(declarations.lines().count(), functions(&header()).len(), "{declarations}");
    fs::create_dir_all(work_dir()).expect("writable");
    let file = work_dir().join(format!("declarations-{build:?}.c"));
    // The compiler refuses a second declaration that differs from the first.
    fs::write(&file, format!("#include <leasehold.h>\n{declarations}")).expect("writable");
    run(compiler(build).arg("-fsyntax-only").arg(&file));
}

#[test]
fn the_header_and_the_rust_code_declare_the_same_functions() {
    compile_declarations(Build::CShared);
}

#[test]
#[ignore = "external"]
fn cpp_programs_see_the_same_functions() {
    if is_installed("g++") {
        compile_declarations(Build::CppStatic);
    }
}

/// A program that prints every constant, every function's type, and the place and size of each
/// field.
fn layout_program(header: &str) -> String {
    let mut lines = String::new();
    for (name, value) in constants(header) {
        writeln!(lines, "printf(\"LEASEHOLD_{name} %d, {value}\\n\", LEASEHOLD_{name});")
            .expect("memory");
    }
    for part in header.split("typedef struct {").skip(1) {
        let (fields, rest) = part.split_once('}').expect("it ends");
        let name = rest.split_once(';').expect("it has a name").0.trim();
        writeln!(lines, "printf(\"{name} %zu\\n\", sizeof({name}));").expect("memory");
        for field in fields.split(';').filter(|field| !field.trim().is_empty()) {
            let names = field.trim().trim_end_matches(']').split('[').next().expect("a name");
            let field = names.rsplit([' ', '*']).next().expect("a name");
            writeln!(
                lines,
                "printf(\"{name}.{field} %zu %zu\\n\", offsetof({name}, {field}), \
                 sizeof((({name} *)0)->{field}));"
            )
            .expect("memory");
        }
    }
    format!("#include <leasehold.h>\n#include <stdio.h>\nint main(void) {{\n{lines}return 0;\n}}\n")
}

#[test]
fn nothing_that_older_programs_rely_on_has_changed() {
    let header = header();
    fs::create_dir_all(work_dir()).expect("writable");
    let source = work_dir().join("layout.c");
    fs::write(&source, layout_program(&header)).expect("writable");
    let output = run(&mut command(&build(&source, Build::CShared)));
    let mut now = String::from_utf8(output.stdout).expect("it prints text");
    for line in declarations().lines().collect::<BTreeSet<_>>() {
        writeln!(now, "{line}").expect("memory");
    }
    let record = package_dir().join(RECORD);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&record, &now).expect("writable");
    }
    let now: BTreeSet<&str> = now.lines().collect();
    let recorded = fs::read_to_string(&record).expect("it is in the repository");
    // These structs may grow: the size of the first is a field of it, and the library makes the
    // others.
    let grows = ["leasehold_options ", "leasehold_event ", "leasehold_key ", "leasehold_answer "];
    let may_grow = |line: &&str| !grows.iter().any(|name| line.starts_with(name));
    let gone: Vec<&str> =
        recorded.lines().filter(may_grow).filter(|line| !now.contains(line)).collect();
    assert!(gone.is_empty(), "older programs rely on {gone:#?}");
}

#[test]
fn the_versions_agree() {
    let header = fs::read_to_string(include_dir().join("leasehold.h")).expect("installed");
    let version = env!("CARGO_PKG_VERSION");
    assert!(header.contains(&format!("#define LEASEHOLD_VERSION \"{version}\"\n")));
    for (name, part) in ["MAJOR", "MINOR", "PATCH"].iter().zip(version.split('.')) {
        assert!(header.contains(&format!("#define LEASEHOLD_VERSION_{name} {part}\n")), "{name}");
    }
    let config = fs::read_to_string(lib_dir().join("pkgconfig/leasehold.pc")).expect("installed");
    assert!(config.contains(&format!("\nVersion: {version}\n")), "{config}");
    assert!(!config.contains('@'), "{config}");
}
