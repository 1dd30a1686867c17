#!/usr/bin/env bash
# Builds the programs of `bench interfaces` into DIR. Needs a C compiler, Python, Maven and a current Go, and fetches
# etcd's clients.
#
# Usage: build.sh DIR [LIBRARY]    LIBRARY is the directory of a built C library; by default target/capi
set -euo pipefail
mkdir -p "${1:?usage: build.sh DIR [LIBRARY]}"
dir=$(realpath "$1")
library=$(realpath -e "${2:-target/capi}")/libleasehold_c
cd "$(dirname "$0")"
root=$(realpath ../..)

# launcher NAME COMMAND...
launcher() {
    { echo '#!/usr/bin/env bash' && echo -n exec && printf ' %q' "${@:2}"; } >"$dir/$1"
    chmod +x "$dir/$1"
}

for style in threads events; do
    cc -O2 -Wall -Wextra -I"$root/client-c/include" -o "$dir/c-$style" $style.c "$library.a" -lpthread -ldl -lm
done

[ -d "$dir/python" ] || { python3 -m venv "$dir/python" && "$dir/python/bin/pip" install --quiet aetcd==1.0.0; }
ln -sf "$library.so" "$dir/libleasehold.so.0"
python=(env "PYTHONPATH=$root/client-c/python" "LD_LIBRARY_PATH=$dir" "$dir/python/bin/python" -B)
for style in threads asyncio; do
    launcher python-$style "${python[@]}" "$PWD/with_leasehold.py" $style
    launcher etcd-python-$style "${python[@]}" "$PWD/with_etcd.py" $style
done

make -C "$root/client-c/java" jar OUT="$dir/jars" LIBRARY="$library.so"
mvn --batch-mode --quiet --file java/etcd dependency:copy-dependencies -DoutputDirectory="$dir/jars"
javac -cp "$dir/jars/*" -d "$dir/classes" java/*.java java/etcd/*.java
java=(java --enable-native-access=ALL-UNNAMED -XX:-UsePerfData -cp "$dir/classes:$dir/jars/*")
for style in threads futures; do
    launcher java-$style "${java[@]}" WithLeasehold $style
    launcher etcd-java-$style "${java[@]}" WithEtcd $style
done

# The module is made here, so that the repository pins none of etcd's dependencies.
mkdir -p "$dir/go-source" && cp go/*.go "$dir/go-source" && cd "$dir/go-source"
[ -e go.mod ] || printf 'module interfaces\ngo 1.27\nrequire leasehold v0.0.0\nreplace leasehold => "%s"\n' "$root/client-rs/grpc/go" >go.mod
go mod edit -require go.etcd.io/etcd/client/v3@v3.7.5
CGO_ENABLED=0 go build -mod=mod
launcher go "$PWD/interfaces" leasehold
launcher etcd-go "$PWD/interfaces" etcd
