// SPDX-License-Identifier: Apache-2.0
// Linked into the static binary, to keep it from loading shared libraries. They bring in a second
// C library, which crashes the process.

#include <nss.h>
#include <stddef.h>

// Even a static glibc loads the modules that /etc/nsswitch.conf names, such as `resolve` or `sss`.
__attribute__((constructor)) static void use_built_in_name_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}

// Replaces dlopen, with which hdfs-native would load GSSAPI. The linker needs --wrap=dlopen.
void *__wrap_dlopen(const char *name, int flags) {
    (void)name;
    (void)flags;
    return NULL;
}
