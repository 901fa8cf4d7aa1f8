# Builds the image from the programs, the libraries that they load on this machine, BusyBox and Mozilla's CA bundle.
# Needs setup.sh and the variables of scripts/package.
# shellcheck shell=bash

# This machine's bundle in /etc/ssl may hold private CAs too.
IMAGE_AUTHORITIES=/usr/share/ca-certificates/mozilla
# The Debian packages from which files are taken.
IMAGE_PACKAGES=(busybox ca-certificates libc6 libgcc-s1 libstdc++6)

# image_build DIRECTORY: the directory becomes the image's root.
image_build() {
    local architecture
    [[ -d /usr/share/doc/busybox ]] || setup_install busybox
    [[ -d $IMAGE_AUTHORITIES ]] || setup_install ca-certificates
    architecture=$(dpkg --print-architecture)
    mkdir -p "$1"/{bin,dev,proc,sys,etc/roost,etc/ssl/certs,usr/share,var/lib/dpkg/status.d}
    mkdir -m 1777 "$1/tmp"
    mkdir -m 700 "$1/var/lib/roost"
    cp -al "$PREFIX/bin" "$1/usr"
    cp -al "$PREFIX/share/doc" "$1/usr/share"
    install -m 644 "$DEPLOY"/image/{passwd,group,nsswitch.conf} /etc/os-release "$1/etc"
    install -m 644 "$DEPLOY/image/roost.yaml" "$1/etc/roost"
    awk 1 "$IMAGE_AUTHORITIES"/*.crt >"$1/etc/ssl/certs/ca-certificates.crt"
    image_shell "$1"
    image_libraries "$1"
    image_inventory "$1" "$architecture"
    python3 -B "$LIB/oci.py" --root "$1" --config "$DEPLOY/image/config.json" --version "$VERSION" \
        --architecture "$architecture" ${UNCOMPRESSED:+--uncompressed} "$BUILT/roost-$VERSION-image-$architecture.tar"
}

# `kubectl cp` needs tar, a restore needs sleep, and Compose's health check needs wget.
image_shell() {
    local applet
    cp /bin/busybox "$1/bin"
    for applet in cat cp df du env grep kill ls mkdir mv nslookup ps rm sh sleep tar test wget; do
        ln -s busybox "$1/bin/$applet"
    done
}

image_libraries() {
    local library
    env -u LD_PRELOAD LD_LIBRARY_PATH="$DEBIAN_LIBRARIES" ldd "$1"/usr/bin/* "$1/bin/busybox" |
        grep -oP '/\S+(?= \(0x)' | sort -u |
        while read -r library; do install -D "$library" "$1$library"; done
}

# image_inventory ROOT ARCHITECTURE: records licences, and versions where scanners for vulnerabilities look for them.
image_inventory() {
    local package
    for package in "${IMAGE_PACKAGES[@]}"; do
        dpkg-query --status "${package/#lib*/$package:$2}" >"$1/var/lib/dpkg/status.d/$package"
        install -D -m 644 -t "$1/usr/share/doc/$package" "/usr/share/doc/$package/copyright"
    done
    cp -R /usr/share/common-licenses "$1/usr/share"
}
