#!/usr/bin/env bash
# Lints every Python and shell file that is not listed in lint-exempt.txt: shellcheck for shell, ruff for Python, and mypy for Python
# files that are not tests. `make python-check` type-checks the package `meridian`, because that needs its compiled extension.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

deploy/prerequisites.sh git shellcheck
tools=$(python/venv.sh lint 'ruff>=0.14,<0.15' 'mypy>=1.18,<3')/bin

# Untracked files are included, so that a new file is checked before its first commit.
files=$(git ls-files --cached --others --exclude-standard | grep -v -x -F -f .ci/lint-exempt.txt)
shell=()
python=()
typed=()
while IFS= read -r file; do
    [[ -f $file ]] || continue
    shebang=
    [[ ${file##*/} == *.* ]] || shebang=$(head -n 1 "$file" | tr -d '\0')
    if [[ $file == *.sh || $shebang == '#!'*sh ]]; then
        shell+=("$file")
    elif [[ $file == *.py || $file == *.pyi || $shebang == '#!'*python* ]]; then
        python+=("$file")
        case $file in
            */tests/* | chaos/e2e/conformance/* | chaos/e2e/console/* | chaos/e2e/kubernetes/* | chaos/e2e/redis/* | python/meridian/*) ;;
            *) typed+=("$file") ;;
        esac
    fi
done <<<"$files"

shellcheck --external-sources "${shell[@]}"
"$tools/ruff" check --no-cache --config python/pyproject.toml "${python[@]}"
"$tools/mypy" --strict --scripts-are-modules --cache-dir /dev/null "${typed[@]}"
echo "lint: ${#shell[@]} shell and ${#python[@]} Python files pass; ${#typed[@]} of the Python files are type-checked"
