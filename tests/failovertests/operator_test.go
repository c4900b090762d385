//go:build interop && linux

package failovertests

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const requestTimeout = 10 * time.Second

// zeoraid runs a command on the operator's machine, and returns its output.
func (s *site) zeoraid(args ...string) (string, error) {
	return s.zeoraidUntil(context.Background(), args...)
}

func (s *site) zeoraidUntil(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	var out strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.home, []string{}, &out, &out
	if err := s.operator.do(cmd.Run); err != nil {
		return out.String(), fmt.Errorf("zeoraid %s: %w: %s", args[0], err, &out)
	}
	return out.String(), nil
}

// command runs a command against the host's admin API.
func (h *host) command(name string, args ...string) (string, error) {
	return h.site.zeoraid(h.commandLine(name, args...)...)
}

func (h *host) commandLine(name string, args ...string) []string {
	return append([]string{name, "-admin", h.node.address(adminPort), "-token-file", "zeoraid.token"}, args...)
}

// statusLine returns the output of zeoraid status without its figures, and an error unless it is healthy.
func (h *host) statusLine() (string, error) {
	out, err := h.command("status")
	line, _, _ := strings.Cut(out, " |")
	return line, err
}

func (s *site) httpClient(config *tls.Config) *http.Client {
	transport := &http.Transport{DialContext: s.operator.dialer(net.Dialer{}), TLSClientConfig: config, DisableKeepAlives: true}
	return &http.Client{Transport: transport, Timeout: requestTimeout}
}

// readBody returns the body of a response, and an error unless its status is 200.
func readBody(response *http.Response, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %.300s", response.Request.URL, response.Status, body)
	}
	return body, err
}

func (h *host) get(path string) ([]byte, error) {
	return readBody(h.site.httpClient(nil).Get("http://" + h.node.address(adminPort) + path))
}

// status is the part of GET /status that the tests use.
type status struct {
	Mirrors []admin.Mirror
	Cluster struct {
		Host, Role string
		Term       uint64
		LeaseLeft  time.Duration `json:"lease_left_ns"`
		NoFailover string        `json:"no_failover"`
	}
}

func (h *host) status() (st status, err error) {
	body, err := h.get("/status")
	if err == nil {
		err = json.Unmarshal(body, &st)
	}
	return st, err
}

// leader returns the host that claims to lead in the latest term, or nil, and its status.
func (s *site) leader() (leader *host, latest status) {
	for _, h := range filter(s.replicas(), (*host).running) {
		st, err := h.status()
		if c := st.Cluster; err == nil && c.Host == h.name && c.Role == "leads" && c.Term >= latest.Cluster.Term {
			leader, latest = h, st
		}
	}
	return leader, latest
}

// roles returns the hosts of a healthy site. The third is the witness, if there is one.
func (s *site) roles() (leader, standby, third *host) {
	leader = s.awaitHealthy()
	return leader, leader.peers()[0], leader.peers()[1]
}

func (s *site) switchover(to *host) {
	s.step("switch over to %s", to)
	_, err := to.command("switchover", to.name)
	testutil.Must(s.t, err)
	s.awaitHealthy()
}

// acknowledgeReverts clears the warning backend-overwritten of reverted hosts. By design, it outlasts
// the resync until an operator has seen it.
func (h *host) acknowledgeReverts(st status) error {
	for _, mirror := range st.Mirrors {
		for _, warning := range mirror.Warnings {
			reverted := func(other *host) bool { return other.reverted && other.backend == warning.Backend }
			if warning.Kind != "backend-overwritten" || !slices.ContainsFunc(h.site.hosts, reverted) {
				continue
			}
			if _, err := h.command("recover", "-mirror", mirror.Name, warning.Backend); err != nil {
				return err
			}
		}
	}
	return nil
}

// leadRaft makes the host's etcd member the Raft leader, which chance decides otherwise.
func (h *host) leadRaft() {
	h.site.await(recoveryTimeout, "the Raft leader is "+h.name, func() error {
		var member struct {
			Leader string
			Header struct {
				ID string `json:"member_id"`
			}
		}
		body, err := h.callEtcd("status", "{}")
		if err = cmp.Or(err, json.Unmarshal(body, &member)); err != nil || member.Leader == member.Header.ID {
			return err
		}
		for _, peer := range h.peers() {
			if _, err = peer.callEtcd("transfer-leadership", fmt.Sprintf(`{"targetID":%q}`, member.Header.ID)); err == nil {
				break
			}
		}
		return err
	})
}

// callEtcd calls the maintenance API of the host's etcd member, with the host's certificate.
func (h *host) callEtcd(method, request string) ([]byte, error) {
	dir := h.stateFiles("etcd")[0]
	certificate, err := tls.LoadX509KeyPair(dir+"/host.pem", dir+"/host.pem")
	testutil.Must(h.site.t, err)
	authorities, err := os.ReadFile(dir + "/authorities.pem")
	testutil.Must(h.site.t, err)
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: x509.NewCertPool(), ServerName: "zeoraid.invalid"}
	config.RootCAs.AppendCertsFromPEM(authorities)
	url := "https://" + h.node.address(etcdClientPort) + "/v3/maintenance/" + method
	return readBody(h.site.httpClient(config).Post(url, "application/json", strings.NewReader(request)))
}
