package member

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

const (
	messageInterval = 250 * time.Millisecond
	// The delay between restarts of the member process doubles within these bounds.
	minRestartDelay, maxRestartDelay = 250 * time.Millisecond, 5 * time.Second
	// repeatInterval separates log entries about the same failure.
	repeatInterval = time.Minute
)

// Spec describes the member of a host.
type Spec struct {
	Name            string
	Address, Listen string // of the cluster port
	StateDir        string
	Secrets         hostkey.Secrets
	Refound         bool
	// Attached is set by the [Supervisor] once the server has used a store. A server never changes stores,
	// because a leader could mistake a term of the new one for its own (rule J8).
	Attached store
	// LostLog is set by the Supervisor to a member that has crashed because its log was incomplete.
	LostLog uint64
}

func (s Spec) host() host { return host{s.Name, s.Address} }

// Cluster is the server's current view of its cluster.
type Cluster struct {
	// Hosts holds the addresses of the hosts in effect, by name. File holds those of the configuration
	// file.
	Hosts, File map[string]string
	Agreed      bool // Hosts is the result of a reload
	Leads       bool // this host is the leader, and its lease is valid
	HasLeader   bool
	Adopting    bool // this host needs the leader lock for -adopt
	Restoring   bool // an operator has just chosen the data of this host
	// Barred is why no member may be started, or "": the server may be a copy of another host.
	Barred string
	// Addresses holds the last known addresses of the hosts' DNS names.
	Addresses hostaddr.Table
	// RaftLeaders lists the hosts that should lead etcd's Raft group, best first.
	RaftLeaders []string
	Witness     bool   // this host is configured never to lead
	Leader      string // the holder of the leader lock, or ""
}

// message is a line from the server, after the first, which is a Spec.
type message struct {
	Cluster Cluster
	Stop    bool
}

// report is a line from the member process: an entry for the log if Info or Warn is set, the notice of an
// orderly exit, or else its state.
type report struct {
	Info, Warn string
	Attrs      []string // alternating keys and values

	OrderlyExit bool // see isOrderly

	Store     store
	Endpoints []string // empty while the server must not use the store
	Warning   diagnosis.Report
	Rival     string            // see view.rival
	Names     map[string]string // of the hosts, by endpoint
	Voters    map[string][]string
	Reverted  bool
}

// Supervisor runs the member process of a server. It is safe for concurrent use.
type Supervisor struct {
	logger *slog.Logger
	tls    *tls.Config

	mu        sync.Mutex // guards the fields below
	spec      Spec
	store     store
	endpoints []string
	warning   diagnosis.Report // of the member
	rival     string
	names     map[string]string
	voters    map[string][]string
	reverted  bool
}

// NewSupervisor returns a supervisor that has not started its process yet.
func NewSupervisor(spec Spec, logger *slog.Logger) (*Supervisor, error) {
	config, err := spec.Secrets.TLS(hostkey.Host)
	id, _ := stateDir(spec.StateDir).identity() // the process reports a damaged file
	return &Supervisor{logger: logger, tls: config, spec: spec, store: id.Store}, err
}

// Store returns the id of the store that this host belongs to, or "".
func (s *Supervisor) Store() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.store.ID
}

// Attached reports whether this host may use its store.
func (s *Supervisor) Attached() bool { return len(s.currentEndpoints()) > 0 }

// Voters returns the other hosts whose members vote, each with those of them that it can exchange votes with,
// including itself. The caller must not modify the result.
func (s *Supervisor) Voters() map[string][]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.voters
}

// Reverted reports whether this host's member has lost its history, and has not been replaced yet.
func (s *Supervisor) Reverted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reverted
}

// describe implements [etcd.Options.Describe].
func (s *Supervisor) describe(endpoint string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if name := s.names[endpoint]; name != "" {
		return "on host " + name
	}
	return endpoint
}

// Election returns the leader lock in that store. Its requests fail until the host may use the store, and its
// warnings include those of the member.
func (s *Supervisor) Election(name string, lease time.Duration, addresses *hostaddr.Cache) (cluster.Election, error) {
	inner, err := etcd.New(etcd.Options{
		Cluster:      name,
		Lease:        lease,
		Dial:         addresses.Dial,
		Describe:     s.describe,
		GetEndpoints: s.currentEndpoints,
		GetTLS: func() *tls.Config {
			config := s.tls.Clone()
			config.ServerName = hostkey.NameFor(s.Store())
			return config
		},
	})
	return election{inner, s}, err
}

func (s *Supervisor) currentEndpoints() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.endpoints
}

type election struct {
	*etcd.Election
	s *Supervisor
}

// Etcd returns the lock without the checks of Take.
func (s election) Etcd() *etcd.Election { return s.Election }

// Take implements [cluster.Election]. It fails while this host has a rival, even for a forced takeover.
func (s election) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	s.s.mu.Lock()
	rival := s.s.rival
	s.s.mu.Unlock()
	if rival != "" {
		return nil, errors.New(rival)
	}
	return s.Election.Take(ctx, host, after)
}

// Warning implements [cluster.Warner].
func (s election) Warning(ctx context.Context) (diagnosis.Report, error) {
	s.s.mu.Lock()
	own, attached := s.s.warning, len(s.s.endpoints) > 0
	s.s.mu.Unlock()
	if !attached {
		return own, nil
	}
	report, err := s.Election.Warning(ctx)
	return diagnosis.Join(report, own), err
}

// orderlyExit is the cause of an exit that the member process has announced as orderly.
type orderlyExit struct{ error }

// Run keeps the member process running until ctx is done, and then stops it. state must not block.
func (s *Supervisor) Run(ctx context.Context, state func() Cluster) {
	retry := backoff.Backoff{Min: minRestartDelay, Max: maxRestartDelay}
	logged, loggedAt := "", time.Time{}
	for ctx.Err() == nil {
		began := time.Now()
		err := s.runOnce(ctx, state)
		if ctx.Err() != nil {
			return
		}
		if time.Since(began) > maxRestartDelay {
			retry.Reset()
		}
		delay := retry.Next()
		if showsLostLog(err) {
			id, _ := stateDir(s.spec.StateDir).identity() // the process reports a damaged file
			s.mu.Lock()
			s.spec.LostLog, err = id.Member, orderlyExit{errReverted}
			s.mu.Unlock()
		}
		if errtype.Is[orderlyExit](err) { // the next process says what follows
			s.logger.Info("etcd member has stopped", "reason", err)
			backoff.Sleep(ctx, delay)
			continue
		}
		hint := stateDir(s.spec.StateDir).exitHint(err)
		if fmt.Sprint(err) != logged || time.Since(loggedAt) > repeatInterval {
			logged, loggedAt = fmt.Sprint(err), time.Now()
			s.logger.Warn("etcd member process has exited", "err", err, "next_attempt_in", delay, "hint", hint)
		}
		s.mu.Lock()
		s.warning = diagnosis.Report{Text: fmt.Sprintf("the etcd member of host %s is not running: %v; %s", s.spec.Name, err, hint)}
		s.mu.Unlock()
		backoff.Sleep(ctx, delay)
	}
}

// exitHint returns the advice for a member process that has ended with err.
func (d stateDir) exitHint(err error) string {
	if osfile.NamesObstacle(fmt.Sprint(err)) {
		return "keep its data, and check the permissions and the free space of " + string(d) + ", and the limit on open files"
	}
	return "check the free space; if its data is damaged, stop this host, rename " + d.path(dataName) + ", and start the host"
}

// runOnce runs one process, and returns why it has ended.
func (s *Supervisor) runOnce(ctx context.Context, state func() Cluster) (err error) {
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: []string{os.Args[0], Command}} // the same version, even after an upgrade
	if runtime.GOOS != "linux" {
		if cmd.Path, err = os.Executable(); err != nil {
			return err
		}
	}
	cmd.Env = withoutForeignSettings(os.Environ())
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	failures, failuresErr := cmd.StderrPipe()
	if err := errors.Join(inErr, outErr, failuresErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	running, exited := context.WithCancel(context.Background())
	var cause string
	var group sync.WaitGroup
	group.Go(func() { s.feed(ctx, running, in, state) })
	group.Go(func() { cause = firstLine(failures) })
	group.Go(func() {
		select {
		case <-ctx.Done():
			if backoff.Sleep(running, stopTimeout+messageInterval) == nil {
				cmd.Process.Kill()
			}
		case <-running.Done():
		}
	})
	orderly := false
	for reports := json.NewDecoder(out); ; {
		var r report
		if reports.Decode(&r) != nil {
			break
		}
		if r.OrderlyExit {
			orderly = true
		} else {
			s.receive(r)
		}
	}
	exited()
	cmd.Process.Kill() // in case its output was invalid
	group.Wait()
	err = cmd.Wait()
	if cause != "" {
		err = errors.New(cause)
	}
	if orderly && err != nil {
		return orderlyExit{err}
	}
	return err
}

// feed sends the process its Spec, and then the state until ctx is done or it has exited.
func (s *Supervisor) feed(ctx, running context.Context, in io.Writer, state func() Cluster) {
	s.mu.Lock()
	spec := s.spec
	s.mu.Unlock()
	messages := json.NewEncoder(in)
	for err := messages.Encode(spec); err == nil; {
		err = messages.Encode(message{Cluster: state()})
		select {
		case <-time.After(messageInterval):
		case <-ctx.Done():
			_ = messages.Encode(message{Stop: true}) // it is killed otherwise
			return
		case <-running.Done():
			return
		}
	}
}

func (s *Supervisor) receive(r report) {
	var attrs []any
	for _, v := range r.Attrs {
		attrs = append(attrs, v)
	}
	switch {
	case r.Info != "":
		s.logger.Info(r.Info, attrs...)
		return
	case r.Warn != "":
		s.logger.Warn(r.Warn, attrs...)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.store = r.Store
	s.warning = r.Warning
	s.rival = r.Rival
	s.voters = r.Voters
	s.reverted = r.Reverted
	if len(r.Endpoints) > 0 { // otherwise the server keeps using the other members
		s.endpoints, s.names, s.spec.Attached = r.Endpoints, r.Names, r.Store
	}
}

// firstLine reads r to its end, and returns the first line with text. That is the cause of a panic.
func firstLine(r io.Reader) (line string) {
	for lines := bufio.NewScanner(r); line == "" && lines.Scan(); {
		line = strings.TrimSpace(lines.Text())
	}
	_, _ = io.Copy(io.Discard, r)
	return fmt.Sprintf("%.500s", line)
}
