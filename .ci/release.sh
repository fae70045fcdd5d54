# Sourced by .ci/semver and .ci/upgrade from the repository root.

release=3f9d942
release_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-$release")

# Extracts the released source from git history into $release_dir/source, once.
extract_release() {
    if [ -d "$release_dir/source" ]; then
        return
    fi
    if ! git cat-file -e "$release^{commit}" 2> /dev/null; then
        echo "commit $release is not in this clone; run: git fetch --unshallow" >&2
        return 1
    fi
    mkdir -p "$release_dir/partial"
    git archive "$release" | tar -xm -C "$release_dir/partial"
    mv "$release_dir/partial" "$release_dir/source"
}
