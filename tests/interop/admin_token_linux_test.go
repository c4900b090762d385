//go:build interop

package interop_test

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// isolatedVariable is set for a test that runs in its own network namespace.
const isolatedVariable = "RAIDSTORAGE_ISOLATED"

// isolate runs the test again in a network that has only a loopback interface, and reports whether this is that run.
func isolate(t *testing.T) bool {
	t.Helper()
	if os.Getenv(isolatedVariable) != "" {
		return true
	}
	build(t.Context(), t)
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=10m")
	cmd.Env = append(os.Environ(), isolatedVariable+"=1", sharedProgram.Env())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if os.Getuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return false
}

// recordLoopback starts the loopback interface of an isolated test, and returns all its packets from now on.
// Each write of a request is one packet there.
func (r *embeddedRig) recordLoopback() (packets *testutil.Buffer, dropped func() uint32) {
	const allProtocols = unix.ETH_P_ALL << 8 // in network byte order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, allProtocols)
	r.check(err)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 64<<20)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20) // only root may
	lo, err := unix.NewIfreq("lo")
	r.check(err)
	lo.SetUint16(unix.IFF_UP)
	r.check(unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo))
	socket, packets := os.NewFile(uintptr(fd), "packets"), new(testutil.Buffer)
	var reading sync.WaitGroup
	reading.Go(func() {
		packet := make([]byte, 1<<17)
		for n, err := socket.Read(packet); err == nil; n, err = socket.Read(packet) {
			packets.Write(packet[:n])
		}
	})
	r.t.Cleanup(func() {
		socket.Close()
		reading.Wait()
	})
	return packets, func() uint32 {
		stats, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
		r.check(err)
		return stats.Drops
	}
}

// encodings returns secret as it could appear in a header, a URL or a body.
func encodings(secret string) []string {
	all := []string{secret, url.QueryEscape(secret), hex.EncodeToString([]byte(secret))}
	for shift := range 3 { // within a longer text, such as that of basic authentication
		part := []byte(secret[shift:])
		part = part[:len(part)/3*3]
		all = append(all, base64.StdEncoding.EncodeToString(part), base64.URLEncoding.EncodeToString(part))
	}
	return all
}

const tokenFlag = " -token-file /etc/zeoraid/zeoraid.token"

func TestTheManualSendsNoSecretInClearText(t *testing.T) {
	t.Parallel()
	if !isolate(t) {
		return
	}
	s := newPackagedSite(t, "10.0.0.")
	packets, dropped := s.recordLoopback()
	s.create()
	one, witness := s.hosts[0], s.hosts[2]
	s.store("work")
	for _, m := range s.hosts {
		s.operate(m, "zeoraid status && zeoraid reload"+tokenFlag+" && zeoraid clients"+tokenFlag)
		s.operate(m, "zeoraid verify -config /etc/zeoraid/zeoraid.conf && zeoraid pack -days 1 -yes -config /etc/zeoraid/zeoraid.conf")
	}
	s.operate(witness, "zeoraid switchover one"+tokenFlag)
	s.follow(witness, manual.Find(t, "guide/cluster-operations.md", "zeoraid switchover two"))
	remoteReload := clusterBlock(t, "setups/certificates.md", "zeoraid reload -admin 10.0.0.1:8180")
	s.operate(one, strings.ReplaceAll(remoteReload, "10.0.0.1:8180", one.ip+embeddedAdmin))

	// A browser sends a token as it is, and the standby must not. This wrong one also shows that the recording works.
	const wrong = "a-token-that-a-browser-has-sent"
	q, err := http.NewRequestWithContext(s.ctx, http.MethodGet, "http://"+one.ip+embeddedAdmin+"/clients", nil)
	s.check(err)
	q.Header.Set("Authorization", "Bearer "+wrong)
	before := len(packets.String())
	answer, err := new(http.Transport).RoundTrip(q)
	s.check(err)
	answer.Body.Close()
	s.await("the last packet", func() error { return containsAll(packets.String()[before:], []string{wrong, answer.Status}) })

	traffic := packets.String()
	if n := dropped(); n > 0 {
		t.Errorf("the recording lacks %d packets", n)
	}
	if n := strings.Count(traffic, wrong); n > 2 { // loopback shows a packet when it is sent, and when it is received
		t.Errorf("a standby has passed a browser's token on in clear text: %d packets have it", n)
	}
	for _, name := range []string{"zeoraid.token", "zeoraid.secret"} {
		for _, text := range encodings(string(bytes.TrimSpace(read(t, one.path(name))))) {
			if n := strings.Count(traffic, text); n > 0 {
				t.Errorf("the traffic contains %s %d times, as %s", name, n, text)
			}
		}
	}
	s.check(containsAll(s.hosts[1].output(), []string{"audit action=reload from=127.0.0.1:", " via=one "}))
}

func TestTheTokenWorksAcrossVersions(t *testing.T) {
	t.Parallel()
	old := releasedProgram(t, releasedCommit)
	s := newPackagedSite(t, "10.0.0.")
	current := s.program
	s.program = old
	s.create()
	one, two := s.hosts[0], s.hosts[1]
	two.stop()
	s.program = current
	s.serve(two)
	s.follow(two, manual.Find(t, "guide/upgrading.md", "Upgrade a cluster > zeoraid status"))
	s.settle()
	for _, leader := range []*machine{one, two} {
		s.operate(one, "zeoraid switchover "+leader.name+tokenFlag)
		for _, s.program = range []string{old, current} {
			for _, m := range []*machine{one, two} {
				s.operate(m, "zeoraid reload"+tokenFlag+" && zeoraid clients"+tokenFlag)
			}
		}
	}
	two.logs("audit action=reload from=127.0.0.1:", "outcome=forwarded leader=one")
}
