// Linked into the static binary that .ci/dist builds.
//
// A static glibc still loads the modules that /etc/nsswitch.conf names, such as systemd's and Avahi's. Those need the machine's own glibc,
// and can crash the program. So names are looked up only by the services that glibc 2.34 and later have built in.
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "the static binary needs glibc 2.34 or later"
#endif

__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
