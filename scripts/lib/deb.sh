# Builds the Debian package. Needs setup.sh and the variables of scripts/package.
# shellcheck shell=bash

# deb_build DIRECTORY: the directory is for temporary files.
deb_build() {
    local root=$1/debian/roost compression=xz
    setup_program dpkg-shlibdeps dpkg-dev
    mkdir -p "$root/DEBIAN"
    deb_control >"$1/debian/control"
    deb_changelog "$1/debian/control" >"$1/debian/changelog"
    deb_files "$root" "$1/debian/changelog"
    install -m 755 "$DEPLOY"/debian/{postinst,prerm,postrm} "$root/DEBIAN"
    (cd "$root" && find lib usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    (cd "$1" && dpkg-shlibdeps -l"$DEBIAN_LIBRARIES" debian/roost/usr/bin/* && dpkg-gencontrol -Pdebian/roost)
    [[ -z $UNCOMPRESSED ]] || compression=none
    dpkg-deb --root-owner-group "-Z$compression" --build "$root" "$BUILT" >/dev/null
}

# The maintainer is whoever builds the package, by Debian's usual variables. Policy requires an address even if they
# give none, so the default is one that cannot exist.
deb_control() {
    local control
    control=$(<"$DEPLOY/debian/control")
    if [[ -n ${DEBFULLNAME:-} && -n ${DEBEMAIL:-} ]]; then
        control=${control/"$(grep '^Maintainer: ' <<<"$control")"/"Maintainer: $DEBFULLNAME <$DEBEMAIL>"}
    fi
    printf '%s\n' "$control"
}

# deb_changelog CONTROL: Debian's tools take the version from here.
deb_changelog() {
    printf 'roost (%s) stable; urgency=medium\n\n  * See manual/changelog.md.\n\n -- %s  %s\n' "$VERSION" \
        "$(sed -n 's/^Maintainer: //p' "$1")" "$(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")"
}

# deb_files ROOT CHANGELOG: puts the files where Debian's policy wants them.
deb_files() {
    local share=$1/usr/share doc=$1/usr/share/doc/roost
    cp -a "$PREFIX" "$1/usr"
    mv "$share/zsh/site-functions" "$share/zsh/vendor-completions"
    install -D -m 644 -t "$1/lib/systemd/system" "$DEPLOY/debian/roost.service"
    deb_manual "$doc"
    install -m 644 "$DEPLOY/debian/copyright" "$2" "$doc"
    install -D -m 644 "$DEPLOY/debian/lintian-overrides" "$share/lintian/overrides/roost"
    rm "$doc/LICENSE"
    gzip -9 --no-name "$doc"/{changelog,NOTICES} "$share"/man/man1/*
}

# deb_manual DIRECTORY: installs the README, docs/ as manual/, which is where alerts point, and the files that the pages
# link to. Those keep their paths, so that the links work. Debian's name for the licence is copyright.
deb_manual() (
    local file
    cd "$CHECKOUT" || exit
    {
        find README.md docs -type f
        grep -rhoP '\]\((\.\./)+\K(raft|scripts|src|tests)/[^)#]+' docs
    } | sort -u | while read -r file; do
        install -D -m 644 "$file" "$1/${file/#docs/manual}"
    done
    find "$1" -name '*.md' -exec sed -i -E -e 's|\]\(((\.\./)*)docs/|](\1manual/|g' \
        -e 's|\]\(((\.\./)*)LICENSE\)|](\1copyright)|g' {} +
)
