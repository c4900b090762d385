package member

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// Command is the hidden subcommand with which a server starts its own executable as its member process.
// The program must then call [Run].
const Command = "etcd-member"

const (
	// A process probes the hosts at busyInterval while members are joining, and otherwise at idleInterval.
	busyInterval, idleInterval = 200 * time.Millisecond, time.Second
	// refoundDelay lets hosts that are started at the same time answer before a store is given up.
	refoundDelay = 3 * time.Second
	// lingerTime is how long the member outlives a crashed server, whose watchdog releases the leader lock.
	lingerTime = 500 * time.Millisecond
	// stopTimeout bounds a shutdown. Killing etcd is safe, but costs a Raft election.
	stopTimeout = 2 * time.Second
)

// process is the member process.
type process struct {
	spec   Spec
	dir    stateDir
	client *http.Client
	step   func(string) // called after each step of founding and joining, so that tests can interrupt it

	stopping atomic.Bool // etcd is being closed
	sending  sync.Mutex  // guards out
	out      *json.Encoder

	// These fields belong to the goroutine of serve.
	reported    report
	claimed     string    // see view
	restarted   bool      // the member had run before
	failedPorts []string  // of the last checkPeerPorts
	movedAt     time.Time // of the last attempt to hand over the Raft leadership

	mu      sync.Mutex // guards the fields below
	me      answer     // without Members; its maps are replaced, not modified
	member  *member    // nil until it has an identity
	span    string     // of the next mark
	cluster Cluster
	heard   time.Time // when cluster arrived
	led     bool      // a host has led since this process started
}

// Run is the member process. It returns when its server has stopped, or with the error that ends it.
// The process must then exit, because etcd may still be running.
func Run(in io.Reader, out io.Writer) error { return run(in, out, func(stateDir, string) {}) }

func run(in io.Reader, out io.Writer, step func(stateDir, string)) error {
	// These signals are meant for the server, which needs its member until it has handed over.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
	p := &process{out: json.NewEncoder(out), span: rand.Text()}
	p.step = func(name string) { step(p.dir, name) }
	messages := json.NewDecoder(in)
	var first message
	if err := errors.Join(messages.Decode(&p.spec), messages.Decode(&first)); err != nil {
		return fmt.Errorf("only zeoraid serve can start this command: %w", err)
	}
	p.dir, p.me = stateDir(p.spec.StateDir), answer{Name: p.spec.Name, Process: rand.Text()}
	p.receive(first.Cluster)
	net.DefaultResolver = newResolver(p.addresses, net.DefaultResolver.LookupNetIP)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		defer stop()
		for {
			var m message
			if err := messages.Decode(&m); err != nil {
				backoff.Sleep(ctx, lingerTime)
				return
			} else if m.Stop {
				return
			}
			p.receive(m.Cluster)
			limitSilence()
		}
	}()
	done := make(chan error, 1)
	go func() { done <- p.serve(ctx) }()
	select {
	case err := <-done:
		if ctx.Err() == nil {
			if isOrderly(err) {
				p.send(report{OrderlyExit: true})
			}
			return err
		}
	case <-ctx.Done():
		select {
		case <-done:
		case <-time.After(stopTimeout):
		}
	}
	return nil
}

func (p *process) receive(c Cluster) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cluster, p.heard, p.led = c, time.Now(), p.led || c.HasLeader
}

func (p *process) addresses() hostaddr.Table {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cluster.Addresses
}

func (p *process) snapshot() (answer, *member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.me
	a.Running, a.Adopting = p.member != nil, p.cluster.Adopting
	a.Hosts, a.Closed = p.cluster.Hosts, a.Store.Generation > 0 && !p.led
	return a, p.member
}

func (p *process) update(change func(*answer)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.me)
}

// serve runs until ctx is done or the member fails.
func (p *process) serve(ctx context.Context) error {
	lock, err := p.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := p.load(); err != nil {
		return err
	}
	server, client, err := p.newHTTP()
	if err != nil {
		return err
	}
	p.client = client
	l, err := net.Listen("tcp", offsetPort(p.spec.Listen, clientPort))
	if err != nil {
		return err
	}
	go server.Serve(tls.NewListener(l, server.TLSConfig)) // until it is closed
	m, err := p.becomeMember(ctx)
	if err != nil {
		return errors.Join(err, server.Close())
	}
	go p.maintainFiles(ctx, m) // apart from maintain, because the disk may hang
	go p.declineWhenDistant(ctx, m)
	go m.compareOnce(ctx)
	if err := p.maintain(ctx, m); err != nil {
		return err // at once, because its member may harm the others
	}
	p.stopping.Store(true)
	defer m.close()
	return server.Close()
}

// lock excludes other member processes from the state directory. That of a crashed server exits soon.
func (p *process) lock(ctx context.Context) (*os.File, error) {
	f, err := os.OpenFile(p.dir.path(lockName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*(lingerTime+stopTimeout))
	defer cancel()
	for {
		err := osfile.Lock(f)
		if err == nil {
			return f, nil
		}
		if backoff.Sleep(ctx, busyInterval/4) != nil {
			return nil, errors.Join(fmt.Errorf("lock %s, which another member process may hold: %w", f.Name(), err), f.Close())
		}
	}
}

// load reads the state directory. Data of another name or address is not used, so that a copy of a host
// never votes in place of the original (rule J7).
func (p *process) load() error {
	id, err := p.dir.identity()
	if err != nil {
		return err
	}
	stored, err := p.dir.progress()
	if err != nil {
		return err
	}
	pending, err := p.dir.refoundPending(p.spec.Refound)
	if err != nil {
		return err
	}
	if p.spec.Refound && !pending && p.spec.Attached.ID == "" {
		p.log("-refound ignored: already used at an earlier start",
			"hint", "remove the flag; to use it again, first start this host once without it")
	}
	p.update(func(a *answer) {
		a.Store, a.Refound = cmp.Or(p.spec.Attached, id.Store), pending && p.spec.Attached.ID == ""
		a.progress, a.Reverted = stored, id.Reverted
		if id.Store == a.Store && id.host == p.spec.host() && !id.Retired && p.dir.hasLog() {
			a.Member = id.Member
		}
	})
	return nil
}

// look probes this host's own address and all others. Until a member runs, they include those of the file.
func (p *process) look(ctx context.Context) view {
	p.mu.Lock()
	c := p.cluster
	if p.member != nil {
		c.File = nil
	}
	p.mu.Unlock()
	targets := []host{p.spec.host()}
	for _, hosts := range []map[string]string{c.Hosts, c.File} {
		for _, name := range slices.Sorted(maps.Keys(hosts)) {
			if h := (host{name, hosts[name]}); name != p.spec.Name && !slices.Contains(targets, h) {
				targets = append(targets, h)
			}
		}
	}
	results := make([]result, len(targets))
	var group sync.WaitGroup
	for i, h := range targets {
		group.Go(func() { results[i] = p.probe(ctx, h) })
	}
	group.Wait()
	sees := make(map[string]string)
	for _, r := range results {
		sees[r.host.Address] = r.Process
	}
	p.update(func(a *answer) { a.Sees = sees })
	me, _ := p.snapshot()
	me.Hosts = c.Hosts
	return view{me: me, address: p.spec.Address, own: results[0], others: results[1:], claimed: p.claimed, restoring: c.Restoring}
}

// becomeMember follows the decisions of [view.decide] until a member runs.
func (p *process) becomeMember(ctx context.Context) (*member, error) {
	for claimedAt := (time.Time{}); ; {
		v := p.look(ctx)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if v.reverted() && v.misplaced() == "" || v.me.Member != 0 && v.me.Member == p.spec.LostLog {
			p.retireReverted()
			continue
		}
		d := v.decide()
		p.mu.Lock()
		barred := p.cluster.Barred
		p.mu.Unlock()
		switch {
		case barred != "" && (d.action == start || d.action == join):
			d = waiting("%s", barred)
		case d.action == claim:
			p.claimed, claimedAt = v.processes(), time.Now()
		case d.action == found && v.me.Refound && time.Since(claimedAt) < refoundDelay:
			d.action = claim
		}
		p.update(func(a *answer) { a.Claims = d.action == claim || d.action == found })
		if d.action == start && len(v.quorate()) > 0 { // the server can use the other members even if this one fails
			p.report(v, true, p.reported.Warning)
		}
		m, err := p.act(ctx, &d)
		if m != nil || err != nil {
			return m, err
		}
		if d.action != adopt && d.action != refuse {
			p.report(v, false, diagnosis.Report{Text: d.reason})
			backoff.Sleep(ctx, busyInterval)
		}
	}
}

// act carries out d. It returns no member if another decision is needed, and may then set d.reason.
func (p *process) act(ctx context.Context, d *decision) (*member, error) {
	me, _ := p.snapshot()
	switch d.action {
	case start:
		m, err := p.startMember(me.Store.ID, nil)
		if err != nil {
			return nil, err
		}
		if m.id() != me.Member {
			return nil, fmt.Errorf("the log belongs to member %x, but %s names %x", m.id(), identityName, me.Member)
		}
		p.publish(m, me.Store)
		p.restarted = true
		return m, nil
	case wait:
		if d.retire {
			err := p.dir.retire()
			p.update(func(a *answer) { a.Member = 0 })
			return nil, err
		}
	case claim:
		p.step("claim")
	case found:
		d.store.ID = strings.ToLower(rand.Text()) // it becomes part of a server name
		return p.create(d.store, map[string]string{p.spec.Name: urlOf(p.spec.Address, peerPort)})
	case join:
		return p.join(ctx, me.Store, d)
	case adopt:
		p.update(func(a *answer) { a.Store, a.Member, a.Refound = d.store, 0, false })
		return nil, p.dir.retire()
	case refuse:
		p.log("-refound refused", "reason", d.reason, "hint",
			"remove the flag; if a member cannot start, rename its data directory and restart its host; to try -refound again, first start this host once without it")
		p.update(func(a *answer) { a.Refound = false })
		return nil, p.dir.endRefound()
	}
	return nil, nil
}

func (p *process) join(ctx context.Context, s store, d *decision) (*member, error) {
	for _, address := range d.via {
		var a admission
		bounded, cancel := context.WithTimeout(ctx, changeTimeout+probeTimeout)
		err := p.request(bounded, address, joinPath, application{p.spec.host(), s}, &a)
		cancel()
		if err == nil && len(a.Peers) < 2 {
			err = errors.New("the reply lists no members")
		}
		if err == nil {
			p.step("admit")
			var m *member
			// This fails if the members have changed since the reply, as when several hosts join at once.
			if m, err = p.create(s, a.Peers); err == nil || p.dir.hasLog() {
				return m, err
			}
		}
		d.reason = fmt.Sprintf("cannot join yet: %v", err)
	}
	return nil, nil
}

// create replaces the member data by a new member of s.
func (p *process) create(s store, peers map[string]string) (*member, error) {
	p.update(func(a *answer) { a.Member = 0 })
	kept, err := p.dir.reset()
	if err != nil {
		return nil, err
	}
	if kept != "" {
		p.log("former etcd member data renamed", "path", kept, "hint", "delete it when the cluster is healthy")
	}
	p.step("reset")
	m, err := p.startMember(s.ID, peers)
	if err != nil {
		return nil, err
	}
	p.step("start")
	if len(peers) == 1 { // etcd logs the founder's membership in the background, and cannot lead without it
		select {
		case <-m.Server.ReadyNotify():
		case <-time.After(time.Minute):
			return nil, errors.New("the new etcd store is not ready after a minute")
		}
	}
	if err := p.dir.setIdentity(identity{Store: s, Member: m.id(), host: p.spec.host()}); err != nil {
		return nil, err
	}
	p.step("identify")
	if p.spec.Refound {
		if err := p.dir.endRefound(); err != nil {
			return nil, err
		}
	}
	p.publish(m, s)
	p.send(report{Info: "etcd member created", Attrs: []string{"store", s.ID, "founder", fmt.Sprint(len(peers) == 1)}})
	if len(peers) == 1 && s.Generation > 0 {
		p.log("-refound has replaced the store", "hint", "unless a restore is in progress, "+hintForce)
	}
	p.step("publish")
	return m, nil
}

// publish lets other hosts rely on m.
func (p *process) publish(m *member, s store) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.member = m
	p.me.Store = s
	p.me.Member = m.id()
	p.me.Refound = false
	p.me.Claims = false
	p.me.Reverted = false
}

// report sends the state to the server, if it has changed. With attach, the server may use the store.
func (p *process) report(v view, attach bool, warning diagnosis.Report) {
	me, _ := p.snapshot()
	r := report{Store: me.Store, Warning: warning, Rival: v.rival(), Reverted: me.Reverted, Voters: v.voters()}
	if attach {
		addresses := maps.Clone(v.me.Hosts)
		for _, peer := range v.peers(func(a answer) bool { return a.Store == me.Store && a.Member != 0 }) {
			addresses[peer.host.Name] = peer.host.Address // the configuration in effect may be about to change
		}
		r.Names = make(map[string]string)
		add := func(name, address string) {
			endpoint := urlOf(address, clientPort)
			r.Endpoints, r.Names[endpoint] = append(r.Endpoints, endpoint), name
		}
		if _, listed := addresses[me.Name]; listed {
			add(me.Name, p.ownAddress(v))
		}
		delete(addresses, me.Name)
		for _, name := range slices.Sorted(maps.Keys(addresses)) {
			add(name, addresses[name])
		}
	}
	if !reflect.DeepEqual(r, p.reported) {
		p.reported = r
		p.send(r)
	}
}

// ownAddress returns an address at which this machine reaches its own member.
func (p *process) ownAddress(v view) string {
	if v.own.err == nil {
		return p.spec.Address
	}
	name, port, _ := net.SplitHostPort(p.spec.Listen)
	if name == "" || net.ParseIP(name).IsUnspecified() {
		name = "127.0.0.1"
	}
	return net.JoinHostPort(name, port)
}

func (p *process) log(text string, attrs ...string) { p.send(report{Warn: text, Attrs: attrs}) }

// send ignores errors: if the server is gone, this process is about to exit.
func (p *process) send(r report) {
	p.sending.Lock()
	defer p.sending.Unlock()
	_ = p.out.Encode(r)
}
