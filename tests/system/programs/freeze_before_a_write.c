// SPDX-License-Identifier: Apache-2.0
// For LD_PRELOAD: stops the process while a job prepares the first write on its twelfth connection.
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { DELIVERY_TIMEOUT_MS = 8000, CONNECTION = 12 };

int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
    static _Atomic int seen;
    if (level == IPPROTO_TCP && name == TCP_USER_TIMEOUT
        && *(const int *)value == DELIVERY_TIMEOUT_MS && ++seen == CONNECTION)
        raise(SIGSTOP);
    return syscall(SYS_setsockopt, socket, level, name, value, length);
}
