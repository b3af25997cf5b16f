#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# `cargo xtask dist`: builds the packages, the static tarball and the container image.
set -euo pipefail
umask 022

usage() {
    cat <<END
usage: cargo xtask dist [OPTION...]
       cargo xtask dist BINARY DIRECTORY    short for --only packages --binary BINARY --out DIRECTORY

  --only PART,...    packages, tarball or image (default: all three)
  --arch ARCH        amd64 or arm64 (default: that of --binary, or else of this machine)
  --profile NAME     the Cargo profile (default: release)
  --binary FILE      package this binary instead of building one
  --out DIRECTORY    where to write (default: target/dist)
  --combine          build nothing; write a multi-architecture image and SHA256SUMS for what is there
END
}

die() { echo "dist: $*" >&2; exit 1; }
usage_error() { echo "dist: $*" >&2; usage >&2; exit 2; }

parse_arguments() {
    parts=packages,tarball,image arch='' profile=release given='' out='' combining=''
    if [ $# = 2 ] && [[ $1 != -* && $2 != -* ]]; then set -- --only packages --binary "$1" --out "$2"; fi
    while [ $# != 0 ]; do
        case $1 in
            -h | --help) usage; exit ;;
            --combine) combining=1; shift; continue ;;
            --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
            --only | --arch | --profile | --binary | --out) [ -n "${2:-}" ] || usage_error "$1 needs a value" ;;
            *) usage_error "unknown argument '$1'" ;;
        esac
        case $1 in
            --only) parts=$2 ;;
            --arch) arch=$2 ;;
            --profile) profile=$2 ;;
            --binary) given=$(realpath -m -- "$2") ;;
            --out) out=$(realpath -m -- "$2") ;;
        esac
        shift 2
    done
    [[ $parts, =~ ^((packages|tarball|image),)+$ ]] || usage_error "--only takes packages, tarball or image, not '$parts'"
    case $arch in
        '' | amd64 | arm64) ;;
        x86_64) arch=amd64 ;;
        aarch64) arch=arm64 ;;
        *) usage_error "--arch takes amd64 or arm64, not '$arch'" ;;
    esac
}

wants() { [[ ,$parts, == *,$1,* ]]; }
is_dynamic() { [[ $(readelf -lW "$1") == *INTERP* ]]; }

# Checks the binary of --binary, and takes the architecture from it.
inspect_given() {
    local header found=$native
    header=$(readelf -h "$given" 2>/dev/null) || die "$given is missing or is not a Linux executable"
    case $header in *X86-64*) found=amd64 ;; *AArch64*) found=arm64 ;; esac
    [ "${arch:=$found}" = "$found" ] || die "$given is built for $found, not for $arch; leave out --arch"
    is_dynamic "$given" || return 0
    ! wants tarball || die "the tarball needs a static binary, and $given is dynamic; add --only packages,image"
    ! wants image || [ "$arch" = "$native" ] || die "an image for another architecture needs a static binary, and $given is dynamic"
}

# Installs the tools for $arch. Sets `machine` (the kernel's name for it), `tools` (the prefix of
# its binutils), `emulator`, and `suffix` (for outputs whose names have no architecture).
prepare() {
    case $arch in amd64) machine=x86_64 ;; arm64) machine=aarch64 ;; *) machine=$(uname -m) ;; esac
    tools='' emulator=() suffix=''
    [ "$arch" = amd64 ] || suffix=-$arch
    have_packages ca-certificates gcc libc6-dev
    ! wants packages || have_packages dpkg-dev rpm
    ! wants image || have_packages python3
    [ "$arch" != "$native" ] || return 0
    have_cross_compiler "$arch"
    tools=$machine-linux-gnu- emulator=("qemu-$machine" -L "/usr/$machine-linux-gnu")
    export "CARGO_TARGET_${machine^^}_UNKNOWN_LINUX_GNU_LINKER=${tools}gcc"
    [ -n "$given" ] || [ -d "$(rustc --print target-libdir --target "$machine-unknown-linux-gnu")" ] \
        || rustup target add "$machine-unknown-linux-gnu" \
        || die "Rust's standard library for $machine-unknown-linux-gnu is missing; install it, with rustup or your package manager"
}

# build dynamic|static: sets `binary`.
build() {
    binary=$given
    [ -z "$given" ] || return 0
    have_rust
    local triple='' flags=${RUSTFLAGS:-} link=()
    [ -z "$tools" ] || triple=$machine-unknown-linux-gnu
    if [ "$1" = static ]; then
        # Every crate must know that it is linked statically. --target exempts the procedural macros.
        triple=${triple:-$(rustc --print host-tuple)} flags+=" -C target-feature=+crt-static"
        link=(-C link-arg=packaging/static_glibc.c -C 'link-arg=-Wl,--wrap=dlopen')
        # On arm64 the static glibc reaches only 4,096 entries of the global offset table, and
        # position-independent code can need more. The executable has a fixed address there anyway.
        [ "$arch" != arm64 ] || flags+=" -C relocation-model=static"
    fi
    env ${flags:+"RUSTFLAGS=$flags"} cargo rustc --locked --profile "$profile" -p larder --bin larder \
        ${triple:+--target "$triple"} -- -C strip=none "${link[@]}"
    case $profile in dev) binary=$target/$triple/debug/larder ;; *) binary=$target/$triple/$profile/larder ;; esac
}

# take NAME: strips `binary` into a new `tree`, saves its symbols as NAME.debug, and sets `version`.
take() {
    tree=$scratch/$1 larder=$scratch/$1/usr/bin/larder
    mkdir -p "$tree/usr/bin"
    "${tools}objcopy" --only-keep-debug "$binary" "$tree.debug"
    "${tools}objcopy" --strip-all --remove-section .gnu_debuglink --add-gnu-debuglink="$tree.debug" "$binary" "$larder"
    chmod 755 "$larder"
    version=$(run --version)
    [[ $version =~ ^larder\ ([^ ]+) ]] || die "$binary is not Larder: its --version prints '${version%%$'\n'*}'"
    version=${BASH_REMATCH[1]}
    install -m 644 "$tree.debug" "$out"
}

run() { "${emulator[@]}" "$larder" "$@"; }

# RHEL 9 and Amazon Linux 2023 have glibc 2.34.
check_symbol_versions() {
    local newer
    newer=$(readelf -W --dyn-syms "$larder" | grep -oE '[^ ]+@GLIBC_2\.(3[5-9]|[4-9][0-9])' | xargs) || return 0
    die "the packages must run with glibc 2.34, but $binary needs $newer; build it on Debian 12, and avoid these functions"
}

lay_out() {
    local share=$tree/usr/share
    install -D -m 644 -t "$tree/usr/lib/systemd/system" packaging/systemd/*
    mkdir -p "$tree/usr/sbin"
    ln -s ../bin/larder "$tree/usr/sbin/mount.larder"
    ln -s ../bin/larder "$tree/usr/sbin/umount.larder"
    install -D -m 644 -t "$share/larder" packaging/larder.toml packaging/monitoring/*
    install -D -m 644 -t "$share/doc/larder" LICENSE packaging/copyright docs/*.md
    gzip -9n <CHANGELOG.md >"$share/doc/larder/NEWS.gz"
    install -D -m 644 packaging/logrotate "$tree/etc/logrotate.d/larder"
    install -D -m 644 packaging/needrestart "$tree/etc/needrestart/conf.d/larder.conf"
    mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    run completions bash >"$share/bash-completion/completions/larder"
    run completions zsh >"$share/zsh/vendor-completions/_larder"
    run completions fish >"$share/fish/vendor_completions.d/larder.fish"
    run man "$share/man/man1"
    gzip -9n "$share"/man/man1/*
}

debian() {
    local libraries maintainer="The Larder authors <larder@example.invalid>"
    install -D /dev/null "$scratch/debian/control"
    libraries=$(cd "$scratch" && dpkg-shlibdeps ${tools:+"-l/usr/$machine-linux-gnu/lib"} -O "$larder" 2>log) \
        || die "dpkg-shlibdeps failed: $(cat "$scratch/log")"
    # A cross compiler's libraries are named libc6:ARCH and libgcc-s1-ARCH-cross.
    libraries=$(sed -E "s/^[^=]*=//; s/:$arch|-$arch-cross//g" <<<"$libraries")
    install -D packaging/installed.sh "$tree/DEBIAN/postinst"
    install -D packaging/removing.sh "$tree/DEBIAN/prerm"
    install -D packaging/removed.sh "$tree/DEBIAN/postrm"
    printf '%s\n' /etc/logrotate.d/larder /etc/needrestart/conf.d/larder.conf >"$tree/DEBIAN/conffiles"
    gzip -9n >"$tree/usr/share/doc/larder/changelog.gz" <<END
larder ($version) unstable; urgency=medium

  * Release $version. NEWS.gz lists the changes.

 -- $maintainer  $(date -Ru -d "@$epoch")
END
    cat >"$tree/DEBIAN/control" <<END
Package: larder
Version: $version
Architecture: $arch
Maintainer: $maintainer
Section: net
Priority: optional
Installed-Size: $(du -sk "$tree/usr" | cut -f1)
Depends: ${libraries:+$libraries, }ca-certificates, fuse3, passwd
Recommends: logrotate
Suggests: libgssapi-krb5-2
Description: cache and data access layer for object stores
 Larder caches object-store data on local disks and serves it over S3 and FUSE.
END
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$tree" "$out" >/dev/null
}

red_hat() {
    rpmbuild -bb --quiet --target "$machine-linux" -D "_topdir $scratch/rpm" -D "version $version" \
        -D "tree $tree" -D "here $PWD/packaging" -D "_binary_payload w6.gzdio" packaging/larder.spec
    mv "$scratch"/rpm/RPMS/*/*.rpm "$out"
}

tarball() {
    local name=larder-$version-$machine-static
    tar -c --sort name --mtime "@$epoch" --owner 0 --group 0 --numeric-owner \
        -C "$tree" --transform "s/^usr/$name/" usr | gzip -n >"$out/$name.tar.gz"
}

image() {
    local context=$out/image$suffix library
    rm -rf "$context/files"
    mkdir -p "$context/state" "$context/files/etc/ssl/certs"
    install -D "$larder" "$context/files/usr/bin/larder"
    install -D -m 644 -t "$context/files/usr/share/doc/larder" LICENSE packaging/copyright docs/dependencies.md
    if is_dynamic "$larder"; then
        for library in $(ldd "$larder" | grep -o '/[^ ]*'); do install -D "$library" "$context/files$library"; done
    fi
    # Only the public CAs, without any that were added on this machine.
    cat /usr/share/ca-certificates/mozilla/*.crt >"$context/files/etc/ssl/certs/ca-certificates.crt"
    { cat packaging/Containerfile; printf 'LABEL org.opencontainers.image.%s\n' "source=$(repository)" "version=$version"; } >"$context/Containerfile"
    SOURCE_DATE_EPOCH=$epoch python3 packaging/image.py build "$context" "${arch/ppc64el/ppc64le}" \
        "localhost/larder:$version" "$out/larder-$version-$arch.oci.tar"
}

combine() {
    local images=("$out"/larder-*-{amd64,arm64}.oci.tar)
    [ ${#images[@]} = 2 ] && [ -f "${images[0]}" ] && [ -f "${images[0]%amd64.oci.tar}arm64.oci.tar" ] \
        || die "$out must hold one image for amd64 and one for arm64, of the same version; build each with --arch"
    have_packages python3
    SOURCE_DATE_EPOCH=$epoch python3 packaging/image.py combine "${images[0]%-amd64.oci.tar}.oci.tar" "${images[@]}"
    (cd "$out" && sha256sum -- larder*) >"$out/SHA256SUMS"
}

build_parts() {
    have_packages binutils
    native=$(dpkg --print-architecture)
    [ -z "$given" ] || inspect_given
    arch=${arch:-$native}
    prepare
    mkdir -p "$out"
    if wants packages; then
        build dynamic
        take "larder$suffix"
        check_symbol_versions
        lay_out
        debian
        red_hat
    fi
    wants tarball || wants image || return 0
    build static
    take "larder-static$suffix"
    if wants tarball; then lay_out; tarball; fi
    if wants image; then image; fi
}

parse_arguments "$@"
cd "$(dirname "$0")/.."
. xtask/setup.sh
# `cargo xtask` sets these, and build scripts that watch them would run again.
unset "${!CARGO_PKG_@}" "${!CARGO_MANIFEST_@}"
# The order of files must not depend on the locale.
export LC_ALL=C
# Not exported: Cargo would rebuild the C libraries, and all that uses them, after every commit.
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || stat -c %Y CHANGELOG.md)}
target=$(realpath -m "${CARGO_TARGET_DIR:-target}"); out=${out:-$target/dist}
scratch=$(mktemp -d); trap 'rm -rf "$scratch"' EXIT
if [ -n "$combining" ]; then combine; else build_parts; fi
ls -d "$out"/*
