package member

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// silenceSeconds is how long a connection of the member process may go unacknowledged.
const silenceSeconds = 5

// limitSilence makes the kernel close the connections of this process whose peer is silent. etcd keeps them,
// so that after a partition it would wait for TCP's retransmission delay, which grows to two minutes.
func limitSilence() {
	entries, _ := os.ReadDir("/proc/self/fd")
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		if idle, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE); err != nil || idle == silenceSeconds/2 {
			continue
		}
		// These fail only if the connection has just been closed. Go has enabled keepalives.
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, silenceSeconds*1000)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, silenceSeconds/2)
	}
}
