package daemon

// A copy of a machine has the name, the secret and the state of the original, so none of these identifies a
// host. Its process does: the one that answers at the address under which the others list it (rule H23).
// This file has the questions with which hosts establish that. admission.go applies the answers to this
// host itself.
//
// Hosts of different versions exchange question and answer, so these may only gain fields.

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const (
	// callbackTimeout bounds a request for the process at an address. askTimeout bounds a question that
	// may cause one.
	callbackTimeout, askTimeout = 1500 * time.Millisecond, 2 * time.Second
	// evictionDelay is how often the leader checks a gateway's host, and how long the clients of a removed
	// host then have to finish their transactions.
	evictionDelay = 3 * time.Second
)

const (
	hintAddHost   = "to add it, install the new file on the leader and run zeoraid reload there"
	hintMovedHost = "if it has moved, run zeoraid reload on the leader, and otherwise stop this copy"
	hintCopy      = "if this machine is a copy of that host, give it its own name and address, and delete its state directory and backends"
)

// process identifies one run of a host.
type process struct {
	Host    string `json:"host"`
	Address string `json:"address"` // of its cluster port, in its own file
	Run     string `json:"run"`     // see cluster.Host
}

// The kinds of questions.
const (
	askProcess   = "process"   // which process answers?
	askStanding  = "standing"  // is the sender a member?
	askGateway   = "gateway"   // the same, if the receiver leads; a member then gets its ZEO server
	askAdmin     = "admin"     // the same in any role; a member then gets the admin API
	askBackends  = "backends"  // which backends of the receiver are broken?
	askReferrer  = "referrer"  // will the receiver, if it leads, remember this referrer of a member?
	askDatabases = "databases" // is the receiver ready for the other databases that a member proposes?
)

type question struct {
	Kind string  `json:"kind"`
	From process `json:"from"`
	Bid  *bid    `json:"bid,omitempty"`
	// Referrer belongs to askReferrer.
	Referrer *referrer `json:"referrer,omitempty"`
	// Databases belongs to askDatabases.
	Databases *proposal `json:"databases,omitempty"`
}

// standing is what one host knows about a process that claims to be another.
type standing string

const (
	standingMember      standing = "member"      // it is the process at the listed address
	standingUnreachable standing = "unreachable" // it claims the listed address, at which nothing answers
	standingUnlisted    standing = "unlisted"    // no host has its name
	standingElsewhere   standing = "elsewhere"   // it claims another address, and nothing answers at the listed one
	standingCopy        standing = "copy"        // another process answers at the listed address
)

type answer struct {
	From     process  `json:"from"`
	Leads    bool     `json:"leads,omitempty"`
	Standing standing `json:"standing,omitempty"`
	Reason   string   `json:"reason,omitempty"` // for a standing other than member, with the way out
	// SameEtcd is set if the answering host sees the heartbeat of the sender.
	SameEtcd bool `json:"same_etcd,omitempty"`
	// Admin marks the answer to askAdmin, and the asking host may require it. Without a standing, the host takes no such requests.
	Admin bool `json:"admin,omitempty"`
	// Bid is that of the answering host. Committed is set if its commits have voided the sender's.
	Bid       *bid `json:"bid,omitempty"`
	Committed bool `json:"committed,omitempty"`
	// Broken answers askBackends.
	Broken []string `json:"broken,omitempty"`
	// Stored answers askReferrer.
	Stored bool `json:"stored,omitempty"`
	// Accepted answers askDatabases. Otherwise there is a Reason, unless the host does not know the question.
	Accepted bool `json:"accepted,omitempty"`
}

// peers asks and answers the questions of a host.
type peers struct {
	h     *host
	self  process
	tls   func() (*tls.Config, error)
	admin *admin.Server // nil unless this host serves the admin API; set before the cluster port is served

	mu       sync.Mutex         // guards the fields below
	verified map[string]process // by name: the last process that was found to be a listed host, with its listed address
	refusal  string             // the last one that was logged
}

func newPeers(h *host, self config.Host) *peers {
	return &peers{
		h:        h,
		self:     process{self.Name, self.Address.String(), rand.Text()},
		tls:      config.DialTLS(h.Started.Cluster),
		verified: make(map[string]process),
	}
}

// open asks the host at address, and returns the open connection too.
func (p *peers) open(ctx context.Context, address string, q question) (a answer, nc net.Conn, err error) {
	secure, err := p.tls()
	if err != nil {
		return a, nil, err
	}
	q.From, q.Bid = p.self, p.h.ownBid()
	line, err := json.Marshal(q)
	if err != nil {
		return a, nil, err
	}
	text, nc, err := remote.Ask(hostaddr.With(ctx, &p.h.addresses), address, secure, string(line))
	if err != nil {
		return a, nil, err
	}
	if err := json.Unmarshal([]byte(text), &a); err != nil {
		return answer{}, nil, errors.Join(err, nc.Close())
	}
	a.Reason = plaintext.Line(a.Reason)
	p.h.turns.hear(a.From.Host, a.Bid)
	return a, nc, nil
}

// ask is like open, and closes the connection.
func (p *peers) ask(ctx context.Context, address, kind string) (answer, error) {
	return p.put(ctx, address, question{Kind: kind})
}

// put is like ask, but sends a question with a payload.
func (p *peers) put(ctx context.Context, address string, q question) (answer, error) {
	a, nc, err := p.open(ctx, address, q)
	if err == nil {
		_ = nc.Close() // the answer is complete
	}
	return a, err
}

// reply is the result of asking one host.
type reply struct {
	name   string
	answer // valid if err is nil
	err    error
}

// askOthers asks the other hosts concurrently, and stops waiting after a reply that is final.
func (p *peers) askOthers(ctx context.Context, kind string, timeout time.Duration, final func(reply) bool) []reply {
	return p.putToOthers(ctx, question{Kind: kind}, timeout, final)
}

// putToOthers is askOthers for a question with a content.
func (p *peers) putToOthers(ctx context.Context, q question, timeout time.Duration, final func(reply) bool) []reply {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(p.h.ownCluster().Hosts), func(v config.Host) bool { return v.Name == p.self.Host })
	replies := make([]reply, len(others))
	var group sync.WaitGroup
	for i, v := range others {
		group.Go(func() {
			a, err := p.put(ctx, v.Address.String(), q)
			if replies[i] = (reply{v.Name, a, err}); final(replies[i]) {
				cancel()
			}
		})
	}
	group.Wait()
	return replies
}

// answer implements [remote.ServerConfig.Answer].
func (p *peers) answer(ctx context.Context, line string) (string, func(net.Conn)) {
	if line == restore.Question {
		return restore.Question, func(nc net.Conn) { p.h.serveSurvey(ctx, nc) }
	}
	var q question
	_ = json.Unmarshal([]byte(line), &q) // an unknown question gets no standing
	a, serve := answer{From: p.self, Bid: p.h.ownBid()}, p.h.gateway.Peers()
	a.Leads = serve != nil
	a.Admin = q.Kind == askAdmin
	isForLeader := q.Kind == askGateway || q.Kind == askReferrer
	if q.Kind == askStanding || q.Kind == askDatabases || isForLeader && a.Leads || a.Admin && p.takesAdminRequests() {
		p.judge(ctx, q.From, &a)
	}
	if q.Kind == askReferrer && q.Referrer != nil && a.Standing == standingMember {
		a.Stored = p.h.inheritReferrer(ctx, *q.Referrer)
	}
	if q.Kind == askDatabases && q.Databases != nil && a.Standing == standingMember {
		p.h.answerProposal(ctx, *q.Databases, &a)
	}
	if q.Kind == askBackends {
		a.Broken = p.h.checkExports(ctx)
	}
	if q.Bid != nil && a.Standing == standingMember {
		p.h.acceptBid(q.From.Host, q.Bid, &a)
	}
	text, _ := json.Marshal(a) // it has only plain values
	if a.Admin && a.Standing == standingMember {
		return string(text), func(nc net.Conn) { p.admin.ServeForwarded(nc, q.From.Host) }
	}
	if q.Kind != askGateway || !a.Leads {
		return string(text), nil
	}
	if a.Standing != standingMember {
		p.logRefusal(plaintext.Line(fmt.Sprintf("%s at %s: %s", q.From.Host, q.From.Address, a.Standing)))
		return string(text), nil
	}
	return string(text), serveWhile(serve, func() bool { return p.isVerified(q.From) })
}

// judge sets the standing of from in a. It needs no etcd, because standbys restart during its outages.
func (p *peers) judge(ctx context.Context, from process, a *answer) {
	live := p.h.runner.Status().Hosts
	a.SameEtcd = slices.ContainsFunc(live, func(v cluster.Host) bool { return v.Run != "" && v.Run == from.Run })
	listed, ok := hostAddresses(p.h.ownCluster())[from.Host]
	if !ok {
		a.Standing, a.Reason = standingUnlisted, fmt.Sprintf("host %s does not list this host; %s", p.self.Host, hintAddHost)
		return
	}
	if !p.isVerified(from) {
		ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
		defer cancel()
		there, err := p.ask(ctx, listed, askProcess)
		switch {
		case err == nil && there.From == from:
		case err == nil && there.From.Host == from.Host:
			a.Standing, a.Reason = standingCopy, anotherServer(from.Host, listed)
			return
		case from.Address != listed:
			a.Standing, a.Reason = standingElsewhere, fmt.Sprintf("host %s knows this host at %s, not at %s; %s",
				p.self.Host, listed, from.Address, hintMovedHost)
			return
		case !a.SameEtcd: // a host that was admitted, and so sends heartbeats, survives a one-way partition
			a.Standing, a.Reason = standingUnreachable, fmt.Sprintf("host %s cannot reach this host at %s", p.self.Host, listed)
			return
		}
	}
	a.Standing = standingMember
	p.mu.Lock()
	defer p.mu.Unlock()
	p.verified[from.Host] = process{from.Host, listed, from.Run}
}

func anotherServer(name, address string) string {
	return fmt.Sprintf("another server answers at %s, the address of host %s; %s", address, name, hintCopy)
}

// isVerified reports whether judge has found v to be a member, and neither a reload nor another process has
// replaced it since.
func (p *peers) isVerified(v process) bool {
	want := process{v.Host, hostAddresses(p.h.ownCluster())[v.Host], v.Run}
	p.mu.Lock()
	defer p.mu.Unlock()
	have, ok := p.verified[v.Host]
	return ok && have == want
}

// serveWhile returns serve, changed to close the connection soon after valid has turned false.
func serveWhile(serve func(net.Conn), valid func() bool) func(net.Conn) {
	return func(nc net.Conn) {
		defer background.Go(context.Background(), func(ctx context.Context) {
			for wasValid := true; backoff.Sleep(ctx, evictionDelay) == nil; wasValid = valid() {
				if !wasValid {
					_ = nc.Close() // which ends serve
					return
				}
			}
		})()
		serve(nc)
	}
}

// logRefusal logs each refused gateway once, unless several take turns.
func (p *peers) logRefusal(sender string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.refusal != sender {
		p.refusal = sender
		p.h.logger.Warn("refused to serve the clients of a server that is not a confirmed member", "server", sender)
	}
}

// dialLeader connects this host's gateway to the ZEO server of the host at address, if that host leads.
func (p *peers) dialLeader(ctx context.Context, _, address string) (net.Conn, error) {
	a, nc, err := p.open(ctx, address, question{Kind: askGateway})
	switch {
	case err != nil:
		return nil, err
	case !a.Leads:
		return nil, errors.Join(errors.New("the host is not the leader"), nc.Close())
	case a.Standing != standingMember:
		return nil, errors.Join(errors.New(a.Reason), nc.Close())
	}
	return nc, nil
}

// takesAdminRequests reports whether other hosts may forward admin requests to the cluster port. A port
// without TLS must not expose an admin API that is restricted to this machine.
func (p *peers) takesAdminRequests() bool {
	c := p.h.ownCluster()
	return p.admin != nil && (c.TLS != nil || c.SecretFile != "" || p.h.runner.Me().Admin != "")
}

// dialAdmin implements [adminctl.Process.DialLeader].
func (p *peers) dialAdmin(ctx context.Context, leader cluster.Leader) (net.Conn, error) {
	address := hostAddresses(p.h.ownCluster())[leader.Name]
	if address == "" {
		return nil, errors.New("this host's configuration does not list the leader")
	}
	a, nc, err := p.open(ctx, address, question{Kind: askAdmin})
	switch {
	case err != nil:
		return nil, err
	case a.Standing == standingMember:
		return nc, nil
	case a.Standing == "" && leader.Admin == "":
		err = errors.ErrUnsupported
	default:
		err = errors.New(cmp.Or(a.Reason, "the host runs without an admin API"))
	}
	_ = nc.Close() // the answer is complete
	return nil, err
}

// checkExporter implements [config.Cluster.CheckPeer]. The terms of a leader with another etcd mean nothing
// to the host at address, but would fence its own leader.
func (p *peers) checkExporter(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout+callbackTimeout)
	defer cancel()
	a, err := p.ask(ctx, address, askStanding)
	if err != nil || a.SameEtcd && a.Standing != standingCopy || a.Standing == standingMember || a.Standing == standingUnreachable {
		return err
	}
	return fmt.Errorf("the host at %s belongs to another cluster: %s", address, a.Reason)
}
