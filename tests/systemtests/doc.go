// Package systemtests follows docs/setups/plone-catalog.md on Debian in a virtual machine, with the real package,
// systemd, NFS and msmtp. The machine is a single server. Package interop covers the page's cluster and Plone.
// A second scenario has a backend and its blobs on NFS.
//
// qemu emulates the processor, so the test needs no KVM. The guest has no network card: the file server and
// the mail server run in a network namespace of the guest, which outlasts its shutdown. While the guest
// computes, its clock counts instructions, so a busy host causes no timeouts in it. The test's own binary
// runs in the guest as an agent, which executes commands and is the ZEO client.
//
// The test needs the tag interop, Linux on amd64, and these variables, which ".ci/run system" sets:
//
//	RAIDSTORAGE_GUEST  the directory that .ci/guest prints
//	RAIDSTORAGE_DEB    the Debian package of zeoraid
package systemtests
