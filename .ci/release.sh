# shellcheck shell=bash
# Sourced by the scripts that compare with a release, from the repository root.

# The last release, from which programs and running clusters are upgraded.
# shellcheck disable=SC2034
last_release=8ba380b0

# Usage: extract_release COMMIT
# Sets release_dir, and extracts the source from git history into $release_dir/source, once.
extract_release() {
    release_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-$1")
    if [ -d "$release_dir/source" ]; then
        return
    fi
    if ! git cat-file -e "$1^{commit}" 2> /dev/null; then
        echo "commit $1 is not in this clone; run: git fetch --unshallow" >&2
        return 1
    fi
    mkdir -p "$release_dir/partial"
    git archive "$1" | tar -xm -C "$release_dir/partial"
    mv "$release_dir/partial" "$release_dir/source"
}
