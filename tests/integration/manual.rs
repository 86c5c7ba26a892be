//! Checks the manual against the code: log events, codes that clients see, and links between pages.
//! `src/cli/tests/manual.rs` checks the tables of settings and limits. This file also checks translated pages
//! (`*.zh.md`) against the English ones, and the version in the Helm chart and the changelog against the crate version.
use std::collections::BTreeSet;
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// All files with this extension in a directory, recursively.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

/// The shipped sources, without their tests and without the module that defines the codes.
fn sources() -> Vec<String> {
    let src = Path::new(ROOT).join("src");
    let excluded = |path: &PathBuf| {
        let path = path.strip_prefix(&src).expect("a file in src/").to_string_lossy();
        path.contains("tests")
            || path.starts_with("core/protocol")
            || path.starts_with("frontends/centrifuge")
    };
    let paths = files(&src, "rs").into_iter().filter(|path| !excluded(path));
    paths.map(|path| read_to_string(path).expect("a source file")).collect()
}

fn page(name: &str) -> String {
    read_to_string(Path::new(ROOT).join(name)).expect("a page")
}

/// The arguments of a call, given the text after its opening parenthesis.
fn arguments(text: &str) -> &str {
    let (mut depth, mut quoted) = (1, false);
    let closes = |(_, c): &(usize, char)| {
        match c {
            '"' => quoted = !quoted,
            '(' if !quoted => depth += 1,
            ')' if !quoted => depth -= 1,
            _ => {}
        }
        depth == 0
    };
    let end = text.char_indices().find(closes).map(|(at, _)| at);
    &text[..end.expect("the end of a call")]
}

/// The names in the first column of the tables after a heading, up to the next heading.
fn documented_names(page: &str, heading: &str) -> BTreeSet<String> {
    let (_, section) = page.split_once(&format!("\n{heading}\n")).expect("the heading");
    let section = section.split("\n#").next().expect("its text");
    let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    names.map(str::to_owned).collect()
}

#[test]
fn every_warning_and_error_event_is_documented() {
    let sources = sources();
    let calls = sources.iter().flat_map(|source| {
        let warnings = source.split("tracing::warn!(").skip(1);
        warnings.chain(source.split("tracing::error!(").skip(1)).map(arguments)
    });
    // The event name is the last string literal of the call.
    let events = calls.filter_map(|call| call.rsplit('"').nth(1)).map(str::to_owned);
    let events: BTreeSet<String> = events.collect();
    assert!(events.len() > 20, "{events:?}");
    assert_eq!(
        documented_names(&page("docs/reference/log.md"), "## Warnings and errors"),
        events,
        "docs/reference/log.md"
    );
}

#[test]
fn every_info_event_is_documented() {
    let log = page("docs/reference/log.md");
    let sources = sources();
    let calls = sources.iter().flat_map(|source| source.split("tracing::info!(").skip(1));
    let events = calls.filter_map(|call| arguments(call).rsplit('"').nth(1));
    let events: BTreeSet<&str> = events.collect();
    assert!(events.len() > 20, "{events:?}");
    let undocumented = events.iter().filter(|event| !log.contains(&format!("`{event}`")));
    assert_eq!(undocumented.collect::<Vec<_>>(), [&""; 0], "docs/reference/log.md");
}

#[test]
fn every_refusal_cause_is_documented() {
    let code = page("src/frontends/gateway/refusals.rs");
    let (_, causes) = code.split_once("\ncauses! {\n").expect("the causes");
    let (causes, _) = causes.split_once("\n}").expect("their end");
    let causes = causes.lines().filter_map(|line| Some(line.split('"').nth(1)?.to_owned()));
    let manual = documented_names(&page("docs/reference/health.md"), "## Refused clients");
    assert_eq!(manual, causes.collect(), "docs/reference/health.md, refused clients");
}

/// The variants of an enum of codes, with their numbers.
fn codes(enum_name: &str) -> Vec<(String, String)> {
    let text = page("src/core/protocol/codes.rs");
    let (_, variants) = text.split_once(&format!("pub enum {enum_name},")).expect("the enum");
    let (variants, _) = variants.split_once("\n}").expect("its end");
    let variants = variants.lines().filter_map(|line| line.trim().split_once(" = "));
    let numbered = variants.filter_map(|(name, rest)| Some((name, rest.split_once(':')?.0)));
    numbered.map(|(name, number)| (format!("{enum_name}::{name}"), number.to_owned())).collect()
}

#[test]
fn every_client_visible_code_is_documented() {
    let (sources, manual) = (sources(), page("docs/reference/codes.md"));
    let mut seen = 0;
    for (name, number) in
        ["ErrorCode", "UnsubscribeCode", "DisconnectCode"].into_iter().flat_map(codes)
    {
        let used = sources.iter().any(|source| source.contains(&name));
        let documented = manual.contains(&format!("\n| {number} |"));
        assert_eq!(documented, used, "docs/reference/codes.md: {name}, {number}");
        seen += usize::from(used);
    }
    assert!(seen > 20, "only {seen} codes are used");
}

/// The anchor that a heading gets.
fn anchor(heading: &str) -> String {
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    heading.trim().to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")
}

/// All pages of the manual, plus the READMEs and the changelog.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    let top_level = ["README.md", "README.zh.md", "CHANGELOG.md", "simulations/README.md"];
    let mut pages = files(&root.join("docs"), "md");
    pages.extend(top_level.map(|name| root.join(name)));
    pages
}

/// The file that a link on a page points to.
fn link_target(page: &Path, file: &str) -> PathBuf {
    if file.is_empty() { page.to_owned() } else { page.parent().expect("its directory").join(file) }
}

#[test]
fn links_between_pages_resolve() {
    let mut followed = 0;
    for page in pages() {
        let text = read_to_string(&page).expect("a page");
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.starts_with("http")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = link_target(&page, file);
            assert!(target.exists(), "{}: {link} doesn't exist", page.display());
            let found = heading.is_empty()
                || headings(&read_to_string(&target).expect("a page"))
                    .any(|it| anchor(it) == heading);
            assert!(found, "{}: {link} has no such heading", page.display());
            followed += 1;
        }
    }
    assert!(followed > 50, "only {followed} links");
}

#[test]
fn the_table_of_contents_lists_each_page() {
    let (contents, docs) = (page("docs/SUMMARY.md"), Path::new(ROOT).join("docs"));
    // The files directly in docs/ are the contents and the front page.
    for path in files(&docs, "md").iter().filter(|path| path.parent() != Some(&docs)) {
        let name = path.strip_prefix(&docs).expect("a page in docs/").display();
        assert!(contents.contains(&format!("]({name})")), "docs/SUMMARY.md lacks {name}");
    }
}

#[test]
fn the_pages_that_the_program_and_its_files_name_exist() {
    let root = Path::new(ROOT);
    let deployed =
        ["yaml", "service", "conf", "cfg"].map(|it| files(&root.join("docs/deploy"), it));
    let mut followed = 0;
    for path in files(&root.join("src"), "rs").into_iter().chain(deployed.into_iter().flatten()) {
        let text = read_to_string(&path).expect("a text file");
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#".contains(c));
        for link in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
            let link = link.trim_end_matches('.');
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let found = read_to_string(root.join(file)).is_ok_and(|page| {
                heading.is_empty() || headings(&page).any(|it| anchor(it) == heading)
            });
            assert!(found, "{}: {link} doesn't exist", path.display());
            followed += 1;
        }
    }
    assert!(followed > 30, "only {followed} addresses");
}

/// The lines of a page, each with the language of the code block that it is in.
fn lines(page: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    let mut block = None;
    page.lines().filter_map(move |line| {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            block = if block.is_some() { None } else { Some(language) };
            return None;
        }
        Some((block, line))
    })
}

fn headings(page: &str) -> impl Iterator<Item = &str> {
    let headings = lines(page).filter(|(block, line)| block.is_none() && line.starts_with('#'));
    headings.map(|(_, line)| line.trim_start_matches('#').trim())
}

/// Strips the comment from a line of code, because comments are translated.
fn without_comment<'a>(line: &'a str, language: &str) -> &'a str {
    let marker = if matches!(language, "js" | "php") { "//" } else { "#" };
    let (mut quote, mut before) = (None, ' ');
    for (at, c) in line.char_indices() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if matches!(c, '"' | '\'' | '`') => quote = Some(c),
            None if before == ' ' && line[at..].starts_with(marker) => return line[..at].trim(),
            None => {}
        }
        before = c;
    }
    line.trim()
}

/// Maps a link to its English equivalent: the English target page, and the heading at the same index there.
fn english_link(page: &Path, link: &str) -> String {
    let english = link.replace(".zh.md", ".md");
    let (Some((file, heading)), false) = (link.split_once('#'), link.starts_with("http")) else {
        return english;
    };
    let target = link_target(page, file);
    let original = target.to_string_lossy().replace(".zh.md", ".md");
    let text = read_to_string(target).expect("a page");
    let index = headings(&text).position(|it| anchor(it) == heading);
    let original = read_to_string(original).expect("a page");
    let heading = index.and_then(|index| headings(&original).nth(index)).map(anchor);
    format!("{}#{}", file.replace(".zh.md", ".md"), heading.unwrap_or_default())
}

/// The parts of a line that are the same in any language: code, links and numbers.
fn invariant_parts(page: &Path, line: &str) -> Vec<String> {
    let (code, prose): (Vec<_>, Vec<_>) =
        line.split('`').enumerate().partition(|(at, _)| at % 2 == 1);
    let mut parts: Vec<_> = code.into_iter().map(|(_, code)| format!("`{code}`")).collect();
    let prose = prose.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(" ");
    let mut plain_text = String::new();
    for (at, part) in prose.split("](").enumerate() {
        let (link, rest) = if at == 0 { ("", part) } else { part.split_once(')').expect("a link") };
        if at > 0 {
            parts.push(format!("the link {}", english_link(page, link)));
        }
        plain_text.push_str(rest);
    }
    let numbers = plain_text.split(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | ','));
    let numbers = numbers.map(|number| number.trim_matches(['.', ',']));
    parts.extend(numbers.filter(|it| !it.is_empty()).map(|it| format!("the number {it}")));
    parts
}

/// The sections of a page, each with its heading and the elements that a translation must also have.
fn sections(page: &Path) -> Vec<(String, BTreeSet<String>)> {
    let text = read_to_string(page).expect("a page");
    let mut sections: Vec<(String, BTreeSet<String>)> = Vec::new();
    let (mut rows, mut items) = (0, 0);
    for (block, line) in lines(&text) {
        if block.is_none() && line.starts_with('#') {
            sections.push((line.trim_start_matches('#').trim().to_owned(), BTreeSet::new()));
            (rows, items) = (0, 0);
        }
        let (_, section) = sections.last_mut().expect("a page begins with its title");
        if let Some(language) = block {
            let code = without_comment(line, language);
            section.extend((!code.is_empty()).then(|| format!("the code {code}")));
            continue;
        }
        let (marker, rest) = line.trim_start().split_once(' ').unwrap_or((line, ""));
        let numbered = marker.strip_suffix('.').is_some_and(|it| it.parse::<u8>().is_ok());
        if marker == "|" {
            rows += 1;
            section.insert(format!("line {rows} of its tables"));
        } else if marker == "-" || numbered {
            items += 1;
            section.insert(format!("item {items} of its lists"));
        }
        section.extend(invariant_parts(page, if numbered { rest } else { line }));
    }
    sections
}

#[test]
fn translations_match_the_english_pages() {
    let (mut compared, mut mismatches) = (0, Vec::new());
    for page in pages() {
        let name =
            page.strip_prefix(ROOT).expect("a page of this repository").display().to_string();
        let Some(original) = name.strip_suffix(".zh.md").map(|name| format!("{name}.md")) else {
            continue;
        };
        let [translated, english] = [sections(&page), sections(&Path::new(ROOT).join(&original))];
        if translated.len() != english.len() {
            mismatches.push(format!(
                "{name} has {} headings, {original} {}",
                translated.len(),
                english.len()
            ));
        }
        for ((heading, translated), (original_heading, english)) in translated.iter().zip(&english)
        {
            let missing = |page: &str, heading: &str, item| {
                format!("{page}, \"{heading}\", is missing {item}")
            };
            mismatches
                .extend(english.difference(translated).map(|item| missing(&name, heading, item)));
            mismatches.extend(
                translated.difference(english).map(|it| missing(&original, original_heading, it)),
            );
        }
        compared += 1;
    }
    assert!(compared > 2, "only {compared} translations");
    assert!(
        mismatches.is_empty(),
        "translations and English pages differ:\n{}",
        mismatches.join("\n")
    );
}

#[test]
fn the_chart_the_manifests_and_the_changelog_have_the_version_of_the_program() {
    let version = env!("CARGO_PKG_VERSION");
    let chart = page("docs/deploy/kubernetes/chart/Chart.yaml");
    for key in ["version", "appVersion"] {
        assert!(
            chart.contains(&format!("\n{key}: {version}\n")),
            "Chart.yaml: {key} isn't {version}"
        );
    }
    for name in [
        "docs/deploy/kubernetes/chart/values.yaml",
        "docs/deploy/kubernetes/orbweb.yaml",
        "docs/recipes/kubernetes.md",
    ] {
        let text = page(name);
        let tokens = text.split_whitespace().filter(|token| !token.contains("://"));
        let tags = tokens.filter_map(|token| Some(token.split_once("orbweb:")?.1));
        let tags: BTreeSet<&str> = tags.filter(|it| it.starts_with(char::is_numeric)).collect();
        assert_eq!(tags, [version].into(), "{name}: the tags of the image");
    }
    let release = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
    assert_eq!(headings(&page("CHANGELOG.md")).nth(1), Some(release), "CHANGELOG.md");
}
