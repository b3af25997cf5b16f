# shellcheck shell=bash
# SPDX-License-Identifier: Apache-2.0
# Sourced by ./up and ./check: installs their prerequisites. Each function is idempotent, and on
# failure prints the reason and returns 1.

complain() { echo "${0##*/}: $*" >&2; return 1; }

# Prints the address of the repository, which stands only in Cargo.toml.
repository() { sed -n 's/^repository = "\(.*\)"$/\1/p' Cargo.toml; }

# Cargo, new enough.
have_rust() {
    local wanted=1.100 found
    found=$(cargo --version 2>/dev/null | cut -d' ' -f2) || true
    [ -n "$found" ] && printf '%s\n' "$wanted" "${found%%-*}" | sort -CV && return 0
    complain "Larder needs Rust $wanted or newer (found: ${found:-none}); get it with: curl -sSf https://sh.rustup.rs | sh"
}

# have_packages NAME...: installs those that are missing.
have_packages() {
    local missing=() sudo=() name
    for name in "$@"; do
        [ "$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null)" = installed ] || missing+=("$name")
    done
    [ ${#missing[@]} != 0 ] || return 0
    command -v apt-get >/dev/null || { complain "apt-get is missing; install the equivalents of these Debian packages: ${missing[*]}"; return 1; }
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || { complain "without sudo, run this once as root: apt-get install ${missing[*]}"; return 1; }
        sudo=(sudo)
    fi
    echo "apt-get install ${missing[*]}"
    local apt=(${sudo[@]+"${sudo[@]}"} env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 -qq)
    timeout 300 "${apt[@]}" update || { complain "apt-get update failed"; return 1; }
    timeout 900 "${apt[@]}" install -y --no-install-recommends "${missing[@]}" >/dev/null \
        || complain "apt-get install ${missing[*]} failed"
}

# have_cross_compiler amd64|arm64: gcc, the C library and an emulator for another architecture.
have_cross_compiler() {
    local machine=aarch64
    [ "$1" = arm64 ] || machine=x86-64
    have_packages "gcc-$machine-linux-gnu" "libc6-dev-$1-cross" qemu-user
}

# have_interpreter VERSION: .tools/bin/pythonVERSION, from PATH or else from conda-forge.
have_interpreter() {
    local found
    [ ! -x ".tools/bin/python$1" ] || return 0
    mkdir -p .tools/bin
    if found=$("python$1" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null); then
        ln -sfn "$found" ".tools/bin/python$1"
    else
        have_server "python$1" "python=$1"
    fi
}

# have_python NAME [VERSION]: .tools/NAME as tests/system/requirements/NAME.txt says, with the Python
# of .python-version; made anew when either changes. VERSION 3 is the system's Python.
have_python() {
    local place=.tools/$1 wish=tests/system/requirements/$1.txt version=${2:-$(<.python-version)}
    local python=/usr/bin/python3 stamp
    stamp=$(echo "# Python $version" && cat "$wish")
    [ "$stamp" = "$(cat "$place/requirements.txt" 2>/dev/null)" ] && [ -x "$place/bin/python" ] && return 0
    [ "$version" = 3 ] || { have_interpreter "$version" && python=$(readlink -f ".tools/bin/python$version"); } || return 1
    echo "making the Python environment $place (once)"
    rm -rf "$place"
    mkdir -p .tools
    "$python" -m venv "$place" \
        && timeout 900 "$place/bin/python" -m pip install -q --disable-pip-version-check -r "$wish" \
        && echo "$stamp" >"$place/requirements.txt" \
        || complain "the Python packages of $wish could not be installed"
}

# conda_install PREFIX PACKAGE...: from conda-forge, with the machine's conda client if it has one.
conda_install() {
    local prefix=$1 conda; shift
    local installer=(.tools/conda/bin/python xtask/conda_install.py "$prefix")
    conda=$(type -P micromamba mamba conda | head -n 1; true)
    if [ -n "$conda" ]; then installer=("$conda" create -q -y -p "$prefix" --override-channels -c conda-forge)
    else have_python conda 3 || return 1
    fi
    echo "installing $* from conda-forge (once)"
    rm -rf "$prefix"
    timeout 900 "${installer[@]}" "$@" >/dev/null || { rm -rf "$prefix"; complain "$* could not be installed from conda-forge"; }
}

# A small real model, which the tests serve from their mock of Hugging Face.
have_model() {
    local name=sentence-transformers/all-MiniLM-L6-v2 file
    local place=.tools/models/${name#*/} missing=()
    for file in config.json model.safetensors special_tokens_map.json tokenizer.json tokenizer_config.json vocab.txt; do
        [ -s "$place/$file" ] || missing+=("$file")
    done
    [ ${#missing[@]} != 0 ] || return 0
    echo "downloading $name (once)"
    timeout 600 .tools/clients/bin/hf download "$name" "${missing[@]}" --local-dir "$place" >/dev/null \
        || complain "$name could not be downloaded from Hugging Face"
}

# The S3A connector and Hadoop's own tests, beside the Hadoop that pyspark carries; the oldest
# Hadoop that the jar supports, with its Spark, table formats, Python and Java; and HDFS.
have_hadoop() {
    have_python hadoop && have_jars hadoop hadoop/s3a && have_jars hadoop-3.3 hadoop-3.3 && have_jars hdfs hdfs \
        && have_python spark-3.5 3.11 && have_jdk 17
}

# have_jdk VERSION: .tools/jdk-VERSION, which is an installed JDK or conda-forge's.
have_jdk() {
    [ ! -x ".tools/jdk-$1/bin/java" ] || return 0
    local jdk
    mkdir -p .tools
    for jdk in /usr/lib/jvm/*; do
        if grep -qs "^JAVA_VERSION=\"$1" "$jdk/release" && [ -x "$jdk/bin/javac" ]; then
            ln -sfn "$jdk" ".tools/jdk-$1"
            return
        fi
    done
    conda_install "$PWD/.tools/servers/openjdk-$1" "openjdk=$1" && ln -sfn "servers/openjdk-$1/lib/jvm" ".tools/jdk-$1"
}

# Maven, from PATH or else Debian's, and the JDK that runs it.
have_maven() { have_jdk 25 && { command -v mvn >/dev/null || have_packages maven; }; }

# Maven, with Central as its only repository. Its runs are too short to gain from the optimizing
# compiler.
maven=(env "JAVA_HOME=$PWD/.tools/jdk-25" "MAVEN_OPTS=-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn -B -q -gs hadoop/settings.xml)

# have_jars FOLDER PLACE: .tools/PLACE as tests/system/programs/FOLDER/pom.xml says.
have_jars() {
    local pom=tests/system/programs/$1/pom.xml place=.tools/$2
    cmp -s "$pom" "$place/pom.xml" && return 0
    rm -rf "$place"
    timeout 900 "${maven[@]}" -f "$pom" dependency:copy-dependencies -DoutputDirectory="$PWD/$place" \
        && cp "$pom" "$place/pom.xml" \
        || complain "the jars of $pom could not be fetched"
}

have_alluxio() { have_jars alluxio alluxio && have_packages libfuse2 && have_jdk 17; }

have_trino() { have_jars trino trino && have_jdk 25; }

# have_releases COMMIT...: .tools/larder-COMMIT, where the checkout has that much history. The
# builds share their dependencies, so the sources get today's time, for Cargo to see them change.
have_releases() {
    local commit place=$PWD/.tools/releases
    local cargo=(env CARGO_INCREMENTAL=0 cargo --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0')
    for commit in "$@"; do
        if [ -x ".tools/larder-$commit" ] || ! git cat-file -e "$commit" 2>/dev/null; then continue; fi
        echo "building Larder of $commit (once)"
        mkdir -p "$place/$commit" && git archive "$commit" | tar -x --touch -C "$place/$commit" \
            && (cd "$place/$commit" && timeout 1500 "${cargo[@]}" build -q --locked -p larder --target-dir ../target) \
            && cp "$place/target/debug/larder" ".tools/larder-$commit" \
            || complain "Larder of $commit could not be built" || return 1
    done
    rm -rf "$place"
}

# Its go.mod has replacements, which `go install` refuses, so it is built in a copy of its source.
have_csi_provisioner() {
    local source copy=$PWD/.tools/csi-provisioner code
    [ ! -x .tools/bin/csi-provisioner ] || return 0
    source=$(timeout 600 go mod download -json github.com/kubernetes-csi/external-provisioner/v5@v5.3.0 | jq -er .Dir) \
        || complain "the source of csi-provisioner could not be downloaded" || return 1
    rm -rf "$copy" && cp -r --no-preserve=mode "$source" "$copy" || return 1
    CGO_ENABLED=0 timeout 1800 go build -C "$copy" -mod=mod -buildvcs=false -o ../bin/ ./cmd/csi-provisioner; code=$?
    rm -rf "$copy"
    [ $code = 0 ] || complain "csi-provisioner could not be built"
}

# helm, kubeconform and csi-sanity as .tools/bin/NAME, and the programs of tests/testbed/kubernetes.sh.
have_kubernetes_tools() {
    have_server helm kubernetes-helm=4.2.0 || return 1
    command -v go >/dev/null || have_server go go-nocgo || return 1
    local module name
    for module in github.com/yannh/kubeconform/cmd/kubeconform@v0.7.0 github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.6.0; do
        name=${module##*/}; name=${name%@*}
        command -v "$name" >/dev/null || CGO_ENABLED=0 GOBIN=$PWD/.tools/bin timeout 1200 go install "$module" \
            || complain "$name could not be built" || return 1
    done
    have_csi_provisioner && have_kubernetes
}

# Debian 12's kernel and BusyBox, unpacked in .tools/old-kernel, and QEMU to run them.
have_old_kernel() {
    local place=$PWD/.tools/old-kernel kernel file
    [ "$(uname -m)" = x86_64 ] || return 0
    have_packages qemu-system-x86 || return 1
    [ ! -d "$place/boot" ] || return 0
    kernel=$(apt-cache pkgnames linux-image-6.1.0- | grep -E '[0-9]-cloud-amd64$' | sort -V | tail -n 1)
    [ -n "$kernel" ] || complain "apt has no Linux 6.1; run this on Debian 12" || return 1
    mkdir -p "$place"
    (cd "$place" && timeout 600 apt-get -qq download busybox-static "$kernel") || return 1
    for file in "$place"/*.deb; do dpkg-deb -x "$file" "$place" && rm "$file" || return 1; done
}

# Kubernetes and CoreDNS from conda-forge, and a container runtime from Debian, in .tools/kubernetes.
# Debian's packages are only unpacked, because installing them would start services.
have_kubernetes() {
    local place=$PWD/.tools/kubernetes file
    local forge=(kubernetes-server=1.34.3 kubernetes-client=1.34.3 coredns=1.8.4)
    local debian=(busybox-static containerd containernetworking-plugins etcd-server runc)
    have_packages iptables libseccomp2 || return 1
    [ "$(cat "$place/packages" 2>/dev/null)" != "${forge[*]} ${debian[*]}" ] || return 0
    rm -rf "$place"
    mkdir -p "$place/debian"
    conda_install "$place/conda" "${forge[@]}" || return 1
    (cd "$place" && timeout 600 apt-get -qq download "${debian[@]}") \
        || { complain "apt-get download ${debian[*]} failed; run apt-get update and try again"; return 1; }
    for file in "$place"/*.deb; do
        dpkg-deb -x "$file" "$place/debian" && rm "$file" || return 1
    done
    echo "${forge[*]} ${debian[*]}" >"$place/packages"
}

# have_server PROGRAM PACKAGE=VERSION: an S3 server or another tool of the tests, as .tools/bin/PROGRAM.
# If conda-forge lacks it, one on PATH will do, whose version may differ from that in docs/stores.md.
have_server() {
    local prefix=servers/${2/=/-}
    mkdir -p .tools/bin
    [ -x ".tools/$prefix/bin/$1" ] || conda_install "$PWD/.tools/$prefix" "$2" || { command -v "$1" >/dev/null; return; }
    ln -sfn "../$prefix/bin/$1" ".tools/bin/$1"
}

have_minio() { have_server minio minio-server=2025.01.20.14.49.07; }

have_other_servers() { have_server weed seaweedfs=4.18 && have_server garage garage=2.2.0; }
