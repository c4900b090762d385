package member

// Raft assumes that a member never forgets what it has stored, but a machine that is reverted to a snapshot
// does. So each member stores how far it has come before it announces that, and the others remember it. A
// member that lacks what it has announced has been reverted, which no crash can cause (rule J10).

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
)

// maxMarks bounds progress.Marks.
const maxMarks = 32

var errReverted = errors.New("the member has lost its history, as when a machine is reverted to a snapshot")

// mark is a position in the history of a member. A reverted member may reach the same index again, but in
// another span. A span has a random id. It ends with the process and, because a snapshot may include the memory,
// when all other hosts have seen it.
type mark struct {
	Member uint64 `json:"member"`
	Span   string `json:"span"`
	Index  uint64 `json:"index"` // of the Raft log
}

// progress is what a host stores and announces to detect reverted members. Its fields are replaced, not modified.
type progress struct {
	// Marks holds the last position of each recent span of this host's member, by rising index.
	Marks []mark `json:"marks,omitempty"`
	// Seen holds the last position that each other host has announced, by name.
	Seen map[string]mark `json:"seen,omitempty"`
}

// lacks reports whether the member of a has announced seen, and no longer has it.
func (a answer) lacks(seen mark) bool {
	if a.Member == 0 || a.Member != seen.Member || len(a.Marks) == maxMarks && seen.Index < a.Marks[0].Index {
		return false
	}
	return !slices.ContainsFunc(a.Marks, func(m mark) bool { return m.Span == seen.Span && m.Index >= seen.Index })
}

// reverted reports whether another host has seen this host's member further than it is.
func (v view) reverted() bool {
	return len(v.peers(func(a answer) bool { return a.Store == v.me.Store && v.me.lacks(a.Seen[v.me.Name]) })) > 0
}

// observe returns v.me.Seen with the positions that the other hosts have just announced.
func (v view) observe() map[string]mark {
	seen := make(map[string]mark)
	maps.Copy(seen, v.me.Seen)
	maps.DeleteFunc(seen, func(name string, _ mark) bool { return v.me.Hosts[name] == "" })
	for _, r := range v.peers(func(a answer) bool { return a.Running && a.Store == v.me.Store && len(a.Marks) > 0 }) {
		if !r.lacks(seen[r.Name]) {
			seen[r.Name] = r.Marks[len(r.Marks)-1]
		}
	}
	return seen
}

// seenByAll reports whether all other hosts have seen the last span of this one.
func (v view) seenByAll() bool {
	n := len(v.me.Marks)
	return n > 0 && !slices.ContainsFunc(v.others, func(r result) bool { return r.Seen[v.me.Name].Span != v.me.Marks[n-1].Span })
}

func (p *process) startSpan() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.span = rand.Text()
}

// advance returns marks with the position now, if that is later.
func advance(marks []mark, now mark) []mark {
	marks = slices.DeleteFunc(slices.Clone(marks), func(m mark) bool { return m.Member != now.Member })
	if n := len(marks); n > 0 && marks[n-1].Index >= now.Index {
		return marks
	}
	marks = append(slices.DeleteFunc(marks, func(m mark) bool { return m.Span == now.Span }), now)
	return marks[max(0, len(marks)-maxMarks):]
}

// revertedWarning names the hosts whose members were reverted and cannot rejoin, and the way out. It is for
// a host without a quorum, and returns "" if there are none.
func (v view) revertedWarning() string {
	var names []string
	for _, r := range append(v.peers(func(a answer) bool { return a.Store == v.me.Store }), result{answer: v.me}) {
		if r.Reverted {
			names = append(names, r.Name)
		}
	}
	if len(names) == 0 || len(v.quorate()) > 0 {
		return ""
	}
	slices.Sort(names)
	text := fmt.Sprintf("etcd has lost its history on host %s, as when a machine is reverted to a snapshot; ",
		strings.Join(names, " and host "))
	if len(v.me.Hosts)-len(names) > len(v.me.Hosts)/2 {
		text += "it rejoins when the other hosts have a quorum, so start those that are down; if they are lost for good, "
	}
	return text + runRestore + "a host with a backend, preferring one that was not reverted"
}

// progress returns the stored progress. A damaged file counts as empty, so that the member is replaced.
func (d stateDir) progress() (stored progress, err error) {
	text, err := statefile.ReadFile(d.path(dataName, progressName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return stored, err
	}
	if json.Unmarshal(text, &stored) != nil {
		return progress{}, nil
	}
	return stored, nil
}

// recordProgress stores the position of m, unless stored has it, and then announces it. It returns what is
// stored. The server reports a full disk.
func (p *process) recordProgress(m *member, stored progress) progress {
	p.mu.Lock()
	me, span := p.me, p.span
	p.mu.Unlock()
	next := progress{advance(me.Marks, mark{m.id(), span, m.Server.AppliedIndex()}), me.Seen}
	if slices.Equal(next.Marks, stored.Marks) && maps.Equal(next.Seen, stored.Seen) {
		return stored
	}
	text, _ := json.Marshal(next) // it has only strings and numbers
	if osfile.Replace(p.dir.path(dataName, progressName), text) != nil {
		return stored
	}
	p.update(func(a *answer) { a.Marks = next.Marks })
	return next
}

// retireReverted keeps this host's member from starting again. If the disk is full, the next process learns of
// the revert as this one did.
func (p *process) retireReverted() {
	p.log("etcd member has lost its history, as when a machine is reverted to a snapshot",
		"hint", "it is replaced automatically once the other hosts have a quorum")
	p.update(func(a *answer) { a.Member, a.Reverted = 0, true })
	if id, err := p.dir.identity(); err == nil && id.Member != 0 {
		id.Retired, id.Reverted = true, true
		_ = p.dir.setIdentity(id)
	}
}

// showsLostLog reports whether a member process has crashed because Raft found that its log lacks entries
// which it had acknowledged. That covers the moments before a mark is seen.
func showsLostLog(err error) bool {
	return strings.Contains(fmt.Sprint(err), "Was the raft log corrupted, truncated, or lost?")
}
