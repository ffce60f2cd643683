# Conversion of IP addresses and Unix socket paths to C socket addresses.

cdef extern from *:
    """
    #include <arpa/inet.h>
    #include <netinet/in.h>
    #include <string.h>
    #include <sys/un.h>

    static int fc_py_sockaddr(struct sockaddr_storage *sa, socklen_t *len, const char *host, unsigned port)
    {
        struct sockaddr_in *in = (struct sockaddr_in *)sa;
        struct sockaddr_in6 *in6 = (struct sockaddr_in6 *)sa;
        memset(sa, 0, sizeof *sa);
        if (inet_pton(AF_INET, host, &in->sin_addr) == 1) {
            in->sin_family = AF_INET;
            in->sin_port = htons((unsigned short)port);
            *len = sizeof *in;
            return 0;
        }
        if (inet_pton(AF_INET6, host, &in6->sin6_addr) == 1) {
            in6->sin6_family = AF_INET6;
            in6->sin6_port = htons((unsigned short)port);
            *len = sizeof *in6;
            return 0;
        }
        return -1;
    }

    static int fc_py_sockaddr_unix(struct sockaddr_storage *sa, socklen_t *len, const char *path, size_t n)
    {
        struct sockaddr_un *un = (struct sockaddr_un *)sa;
        memset(sa, 0, sizeof *sa);
        if (n == 0 || n >= sizeof un->sun_path)
            return -1;
        un->sun_family = AF_UNIX;
        memcpy(un->sun_path, path, n);
        *len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + n + (path[0] != 0));
        return 0;
    }
    """
    int fc_py_sockaddr(sockaddr_storage *sa, socklen_t *len, const char *host, unsigned port)
    int fc_py_sockaddr_unix(sockaddr_storage *sa, socklen_t *len, const char *path, size_t n)
