// SPDX-License-Identifier: Apache-2.0
// Linked into the static binary. Even a static glibc loads the modules that /etc/nsswitch.conf
// names, such as `resolve` or `sss`. They bring in a second C library, which crashes the process,
// so this restricts lookups to the built-in sources.

#include <nss.h>

__attribute__((constructor)) static void use_built_in_name_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
}
