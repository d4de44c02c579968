/* For LD_PRELOAD in scripts/trials/not-linux: hands out high ports in turn, as macOS does. All processes count in the file COUNTER.
 *
 * Only on Linux can a test reserve the port of a dead node. With Linux's random choice, another test's server would soon get that port,
 * and the dead node's clients with it. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Above the ports that Linux gives to outgoing connections. */
enum { FIRST_PORT = 61000, PORTS = 65536 - FIRST_PORT };

/* An append is atomic, so each call sees a length of its own. Returns 0, which lets the kernel choose, if the file cannot be written. */
static in_port_t next_port(void) {
    int counter = open(COUNTER, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (counter < 0) return 0;
    in_port_t port = write(counter, ".", 1) == 1 ? FIRST_PORT + lseek(counter, 0, SEEK_CUR) % PORTS : 0;
    close(counter);
    return port;
}

int bind(int socket, const struct sockaddr *address, socklen_t length) {
    const struct sockaddr_in *asked = (const struct sockaddr_in *)address;
    if (address->sa_family != AF_INET || asked->sin_port != 0) return syscall(SYS_bind, socket, address, length);
    struct sockaddr_in chosen = *asked;
    for (int tries = 0; tries < PORTS; tries++) {
        chosen.sin_port = htons(next_port());
        if (syscall(SYS_bind, socket, &chosen, sizeof chosen) == 0) return 0;
        if (errno != EADDRINUSE) break;
    }
    return -1;
}
