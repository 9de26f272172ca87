//! Paths of the v2 store, and the keys under which the rows of the database are ordered.

use std::borrow::Cow;

/// The maximum number of names in a path. Responses nest as deep as paths do, and a program that parses a response
/// needs stack space for each level.
pub const LEVELS_MAX: usize = 500;

/// The longest path. A snapshot file cannot hold a longer one.
pub(super) const PATH_BYTES_MAX: usize = 32_000;

/// The directories that always exist, and cannot be changed: the root, the cluster's own data, and the keys of clients.
const FIXED: [&str; 3] = ["/", "/0", "/1"];

/// True if the path is a directory that always exists and cannot be changed.
pub(super) fn is_fixed(path: &str) -> bool {
    FIXED.contains(&path)
}

/// The shortest form of an absolute path, as Go's `path.Clean` makes it: without empty names, `.` and `..`.
pub(super) fn clean(path: &str) -> Cow<'_, str> {
    // Most paths are clean.
    let is_plain = |name: &[u8]| !matches!(name, b"" | b"." | b"..");
    if path.strip_prefix('/').is_some_and(|names| names.as_bytes().split(|byte| *byte == b'/').all(is_plain)) {
        return path.into();
    }
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/")).into()
}

/// The directory that contains `path`. The root contains itself.
pub(super) fn parent(path: &str) -> &str {
    match path.rfind('/') {
        None | Some(0) => "/",
        Some(slash) => &path[..slash],
    }
}

/// All directories above `path`, and `path` itself, from the top. The root is left out.
pub(super) fn with_parents(path: &str) -> impl Iterator<Item = &str> {
    let ends = path.match_indices('/').map(|(slash, _)| slash).filter(|slash| *slash > 0);
    ends.chain([path.len()]).map(|end| &path[..end]).filter(|path| *path != "/")
}

/// The number of names in a clean path.
pub(super) fn levels(path: &str) -> usize {
    if path == "/" { 0 } else { path.bytes().filter(|byte| *byte == b'/').count() }
}

/// `dir`, with a slash at its end.
pub(super) fn as_prefix(dir: &str) -> String {
    if dir == "/" { dir.to_owned() } else { format!("{dir}/") }
}

/// True if the last name of the path begins with `_`. Directory listings leave such keys out.
pub(super) fn is_hidden(path: &str) -> bool {
    path[path.rfind('/').map_or(0, |slash| slash + 1)..].starts_with('_')
}

/// True if a change of `key` is hidden from the watchers of the directory `watched` above it.
pub(super) fn is_hidden_below(watched: &str, key: &str) -> bool {
    let below = if watched == "/" { Some(key) } else { key.strip_prefix(watched) };
    below.is_some_and(|below| below.contains("/_"))
}

/// The key of a node's row: the number of names in its path, and the path. So the content of a directory is contiguous,
/// and so are its descendants on each deeper level.
pub(super) fn row_key(path: &str) -> Vec<u8> {
    row_key_at(levels(path), path)
}

/// The first part of the keys of all rows on the level `levels` whose path begins with `prefix`.
pub(super) fn row_key_at(levels: usize, prefix: &str) -> Vec<u8> {
    let levels = u16::try_from(levels).expect("paths with more levels are refused");
    [&levels.to_be_bytes()[..], prefix.as_bytes()].concat()
}

/// The path of the row with this key. `None` if it is not the key of a node.
pub(super) fn path_of(row_key: &[u8]) -> Option<&str> {
    let (count, path) = row_key.split_first_chunk()?;
    let path = std::str::from_utf8(path).ok()?;
    (path.starts_with('/') && clean(path) == path && usize::from(u16::from_be_bytes(*count)) == levels(path))
        .then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, cleaned) in [("", "/"), ("/", "/"), ("//a//b/", "/a/b"), ("a/./b/../c", "/a/c"), ("/../../a", "/a")]
        {
            assert_eq!(clean(path), cleaned);
        }
    }

    #[test]
    fn a_path_tells_its_parents_its_levels_and_whether_it_is_hidden() {
        assert_eq!((parent("/a/b"), parent("/a"), parent("/")), ("/a", "/", "/"));
        assert_eq!(with_parents("/a/b/c").collect::<Vec<_>>(), ["/a", "/a/b", "/a/b/c"]);
        assert_eq!(with_parents("/").count(), 0);
        assert_eq!((levels("/"), levels("/a"), levels("/a/b")), (0, 1, 2));
        assert!(is_hidden("/a/_b") && !is_hidden("/_a/b") && !is_hidden("/"));
        assert!(is_hidden_below("/1", "/1/_a") && is_hidden_below("/1", "/1/_a/b") && is_hidden_below("/", "/_a"));
        assert!(!is_hidden_below("/1/_a", "/1/_a/b") && !is_hidden_below("/1/a/b", "/1/a"));
    }

    #[test]
    fn the_content_of_a_directory_is_contiguous_in_the_database() {
        let mut paths = ["/a/b", "/a/b-c", "/a", "/a-b", "/a/b/c", "/a/b-c/d", "/a/b/d", "/b"].map(row_key);
        paths.sort();
        let sorted: Vec<_> = paths.iter().map(|key| path_of(key).unwrap()).collect();
        assert_eq!(sorted, ["/a", "/a-b", "/b", "/a/b", "/a/b-c", "/a/b-c/d", "/a/b/c", "/a/b/d"]);
        assert_eq!(path_of(&row_key_at(1, "/a/b")), None);
        assert_eq!(path_of(&row_key_at(1, "a")), None);
    }
}
