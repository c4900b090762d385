//go:build !race

package member

// A model of three hosts that found and join stores. Its decisions are those of view.decide. The steps
// that carry them out are as small as in process.go, and a crash or a wiped disk can come between any two.
// It starts no goroutines, so the race detector would only slow it down.

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

const modelHosts, modelStores = 3, 4 // store 0 is none

type stage uint8

const (
	deciding stage = iota
	resetting
	identifying
	publishing
	running
)

// observed is an answer in comparable form. Process 0 is silence.
type observed struct {
	process, store, member uint8
	members                [modelHosts]uint8
	refound, claims        bool
}

type modelHost struct {
	diskStore, diskMember uint8
	starts                uint8
	process               modelProcess
}

type modelProcess struct {
	up, refound, claims bool
	stage               stage
	store, member       uint8
	newStore, newMember uint8 // newStore is 0 for a founder until it has an identity
	newGeneration       uint8
	claimed             [modelHosts - 1]uint8
	early               observed // the answer of the host earlyFrom-1, while the other probe is outstanding
	earlyFrom           uint8
}

type modelStore struct {
	generation uint8
	members    [modelHosts]uint8
	votes      [modelHosts]bool
}

type world struct {
	hosts                    [modelHosts]modelHost
	stores                   [modelStores]modelStore
	lastStore, lastMember    uint8
	crashes, wipes, refounds uint8 // how many more may happen
	wiped                    bool
}

type model struct {
	start world
	lossy bool        // a probe of a running host can fail
	alter func(*view) // disables a rule

	decisions map[situation]decision // few situations occur, in very many states
}

// situation is everything that a decision depends on.
type situation struct {
	host        int
	own         observed
	seen        [2]observed
	claimed     [2]uint8
	generations [modelStores]uint8
}

func hostName(i int) string { return string(rune('a' + i)) }

func (w *world) hasQuorum(s uint8) bool {
	voters, alive := 0, 0
	for i, h := range w.hosts {
		if w.stores[s].votes[i] {
			voters++
			if h.process.stage == running && h.process.store == s && h.process.member == w.stores[s].members[i] {
				alive++
			}
		}
	}
	return alive > voters/2
}

func (w *world) observe(i int) observed {
	h := w.hosts[i]
	p := h.process
	if !p.up {
		return observed{}
	}
	o := observed{process: h.starts, store: p.store, member: p.member, refound: p.refound, claims: p.claims}
	if s := w.stores[p.store]; p.stage == running && s.votes[i] && s.members[i] == p.member && w.hasQuorum(p.store) {
		o.members = s.members
	}
	return o
}

func (s situation) result(i int, o observed) result {
	r := result{host: host{hostName(i), hostName(i)}}
	if o.process == 0 {
		r.err = errors.New("silent")
		return r
	}
	r.answer = answer{Name: hostName(i), Process: fmt.Sprint(o.process), Hosts: map[string]string{"a": "a", "b": "b", "c": "c"},
		Member: uint64(o.member), Refound: o.refound, Claims: o.claims}
	if o.store != 0 {
		r.Store = store{fmt.Sprint(o.store), int(s.generations[o.store])}
	}
	for _, id := range o.members {
		if id != 0 {
			r.Members = append(r.Members, uint64(id))
		}
	}
	return r
}

func (m *model) decide(w *world, i int, seen [2]observed) decision {
	s := situation{host: i, own: w.observe(i), seen: seen, claimed: w.hosts[i].process.claimed}
	for k, store := range w.stores {
		s.generations[k] = store.generation
	}
	d, known := m.decisions[s]
	if !known {
		v := s.view()
		if m.alter != nil {
			m.alter(&v)
		}
		d = v.decide()
		m.decisions[s] = d
	}
	return d
}

func (s situation) view() view {
	own := s.result(s.host, s.own)
	v := view{me: own.answer, address: hostName(s.host), own: own}
	var before view
	for k, o := range s.seen {
		j := (s.host + 1 + k) % modelHosts
		v.others = append(v.others, s.result(j, o))
		before.others = append(before.others, s.result(j, observed{process: s.claimed[k]}))
	}
	v.claimed = before.processes()
	return v
}

// act carries out a decision of host i, up to the first step that can be interrupted.
func (w *world) act(i int, d decision, seen [2]observed) {
	p := &w.hosts[i].process
	p.claims, p.claimed, p.early, p.earlyFrom = d.action == claim || d.action == found, [2]uint8{}, observed{}, 0
	switch d.action {
	case claim:
		p.claimed = [2]uint8{seen[0].process, seen[1].process}
	case start:
		p.stage = running
	case adopt:
		p.store, p.member, p.refound, w.hosts[i].diskMember = d.store.ID[0]-'0', 0, false, 0
	case refuse:
		p.refound = false
	case found:
		p.stage, p.newGeneration = resetting, uint8(d.store.Generation)
	case join:
		s := &w.stores[p.store]
		if s.members[i], s.votes[i] = 0, false; w.hasQuorum(p.store) {
			w.lastMember++
			s.members[i], p.stage, p.newStore, p.newMember = w.lastMember, resetting, p.store, w.lastMember
		}
	}
}

// advance takes the next step of host i after a decision, and returns its name, or "" if there is none.
func (w *world) advance(i int) string {
	h := &w.hosts[i]
	p := &h.process
	switch s := &w.stores[p.store]; {
	case p.stage == resetting:
		h.diskMember, p.member, p.stage = 0, 0, identifying
		return "host %d sets its data aside"
	case p.stage == identifying:
		if p.newStore == 0 {
			w.lastStore, w.lastMember = w.lastStore+1, w.lastMember+1
			p.newStore, p.newMember, s = w.lastStore, w.lastMember, &w.stores[w.lastStore]
			s.generation, s.members[i], s.votes[i] = p.newGeneration, p.newMember, true
		}
		h.diskStore, h.diskMember, p.stage = p.newStore, p.newMember, publishing
		return "host %d stores its identity"
	case p.stage == publishing:
		*p = modelProcess{up: true, stage: running, store: p.newStore, member: p.newMember}
		return "host %d answers as a member"
	case p.stage != running || !w.hasQuorum(p.store):
	case s.members[i] != p.member:
		p.stage = deciding
		return "host %d learns of its removal"
	case !s.votes[i]:
		s.votes[i] = true
		return "host %d is promoted"
	}
	return ""
}

func (w *world) boot(i int, refound bool) {
	h := &w.hosts[i]
	h.starts++
	h.process = modelProcess{up: true, store: h.diskStore, member: h.diskMember, refound: refound}
}

func (m *model) steps(x *statespace.Space[world], w world) {
	for i, h := range w.hosts {
		to := func(text string, change func(*world)) {
			next := w
			change(&next)
			x.To(next, text, uint8(i))
		}
		switch p := h.process; {
		case !p.up:
			to("host %d starts", func(n *world) { n.boot(i, false) })
			if w.refounds > 0 {
				to("host %d starts with -refound", func(n *world) { n.refounds--; n.boot(i, true) })
			}
			if w.wipes > 0 && h.diskStore != 0 {
				to("host %d is wiped", func(n *world) { n.wipes--; n.wiped = true; n.hosts[i].diskStore, n.hosts[i].diskMember = 0, 0 })
			}
			if w.wipes > 0 && h.diskMember != 0 {
				to("host %d loses its log", func(n *world) { n.wipes--; n.wiped = true; n.hosts[i].diskMember = 0 })
			}
			continue
		case p.stage == deciding:
			m.probe(x, w, i)
		default:
			next := w
			if text := next.advance(i); text != "" {
				x.To(next, text, uint8(i))
			}
		}
		// With -refound, the operator declares absent hosts lost. They are harmless only while they can see the new store.
		if refounds := h.process.refound && h.process.stage != deciding || w.stores[h.diskStore].generation > 0; w.crashes > 0 && !refounds {
			to("host %d crashes", func(n *world) { n.crashes--; n.hosts[i].process = modelProcess{} })
		}
	}
}

// probe lets host i decide. The two answers arrive at different times only where the host is about to
// found a store, because the other decisions are checked again when they are carried out.
func (m *model) probe(x *statespace.Space[world], w world, i int) {
	p := w.hosts[i].process
	now := [2]observed{w.observe((i + 1) % modelHosts), w.observe((i + 2) % modelHosts)}
	for lost := range 4 {
		seen := now
		for k := range seen {
			if lost>>k&1 == 1 {
				seen[k] = observed{}
			}
		}
		if p.earlyFrom != 0 {
			seen[p.earlyFrom-1] = p.early
		}
		next := w
		next.act(i, m.decide(&w, i, seen), seen)
		x.To(next, "host %d decides, with lost probes %02b", uint8(i), uint8(lost))
		if !m.lossy {
			break
		}
	}
	for k, o := range now {
		if founder := p.refound || i == 0 && p.store == 0 && o.store == 0; founder && p.earlyFrom == 0 {
			next := w
			next.hosts[i].process.early, next.hosts[i].process.earlyFrom = o, uint8(k+1)
			x.To(next, "host %d has the answer of host %d", uint8(i), uint8((i+1+k)%modelHosts))
		}
	}
}

func (w *world) breaks() string {
	var live, held uint8
	for s := uint8(1); s <= w.lastStore; s++ {
		if w.hasQuorum(s) {
			live++
		}
		for _, h := range w.hosts {
			if h.diskStore == s && w.stores[s].generation == 0 {
				held++
				break
			}
		}
	}
	switch {
	case live > 1:
		return "two stores have a quorum"
	case held > 1:
		return "a store was founded while a host had data of another"
	}
	return ""
}

// settle runs all hosts without further faults. It returns why they wait, or "" if all vote in one store.
func (m *model) settle(w world) (reasons string) {
	for before := (world{}); before != w; {
		before, reasons = w, ""
		for i := range w.hosts {
			if p := w.hosts[i].process; !p.up {
				w.boot(i, false)
			} else if p.stage != deciding {
				w.advance(i)
			} else {
				seen := [2]observed{w.observe((i + 1) % modelHosts), w.observe((i + 2) % modelHosts)}
				d := m.decide(&w, i, seen)
				w.act(i, d, seen)
				reasons += d.reason
			}
		}
	}
	for i := range w.hosts {
		if o := w.observe(i); reasons == "" && (o.members[i] == 0 || o.store != w.observe(0).store) {
			return "no reason"
		}
	}
	return reasons
}

func (m *model) explore() *statespace.Space[world] {
	m.decisions = make(map[situation]decision)
	return statespace.Explore(m.start, m.steps, (*world).breaks)
}

// established returns three stopped hosts that vote in one store.
func established() world {
	w := world{lastStore: 1, lastMember: modelHosts}
	for i := range w.hosts {
		w.hosts[i] = modelHost{diskStore: 1, diskMember: uint8(i + 1)}
		w.stores[1].members[i], w.stores[1].votes[i] = uint8(i+1), true
	}
	return w
}

func firstStart() *model { return &model{start: world{crashes: 3, wipes: 2}, lossy: true} }

func wipedDisks() *model {
	m := &model{start: established(), lossy: true}
	m.start.crashes, m.start.wipes = 2, 3
	return m
}

func refounding() *model {
	m := &model{start: established()}
	m.start.crashes, m.start.wipes, m.start.refounds = 1, 1, 2
	return m
}

// Without rule J1: With a static member list, two emptied members found a second store with the
// same id. When the third returns, acknowledged writes vanish.
func TestModelNeverHasTwoStores(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]*model{"first start": firstStart(), "wiped disks": wipedDisks(), "refounding": refounding()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := m.explore()
			if x.Violation != nil {
				t.Fatal(x.Violation)
			}
			t.Logf("%d states", x.Len())
			// Crashes alone never need an operator, and otherwise a host names the way out.
			for i := range x.Len() {
				w := x.State(i)
				harmless := !w.wiped && w.refounds == m.start.refounds
				if reasons := m.settle(w); reasons != "" && (harmless || !strings.Contains(reasons, "-refound")) {
					t.Fatalf("the hosts are stuck: %s\n%s", reasons, strings.Join(x.Path(i), "\n"))
				}
			}
		})
	}
}
