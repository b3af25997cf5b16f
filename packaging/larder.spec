# dist.sh defines version, tree (the files) and here (this directory).
%global __os_install_post %{nil}
%global _build_id_links none

Name: larder
Version: %{version}
Release: 1
Summary: Cache and data access layer for object stores
License: Apache-2.0
Requires: ca-certificates, fuse3
Requires(post): /usr/sbin/useradd

%description
Larder caches object-store data on local disks and serves it over S3 and FUSE.

%install
cp -a "%{tree}/etc" "%{tree}/usr" "%{buildroot}"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%post -f %{here}/installed.sh

%preun -f %{here}/removing.sh

%files
%config(noreplace) /etc/logrotate.d/larder
%config(noreplace) /etc/needrestart/conf.d/larder.conf
/usr/bin/larder
/usr/lib/systemd/system/*
/usr/sbin/mount.larder
/usr/sbin/umount.larder
/usr/share/bash-completion/completions/*
/usr/share/doc/larder
/usr/share/fish/vendor_completions.d/*
/usr/share/larder
/usr/share/man/man1/*
/usr/share/zsh/site-functions/*
