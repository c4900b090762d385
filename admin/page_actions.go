package admin

import (
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// action is a button with its confirmation dialog.
type action struct {
	Op        Op
	Mirror    string // Mirror and Backend are the exact names, escaped for a URL
	Backend   string
	Route     string // of an operation that takes no mirror
	Body      string // the fixed part of the request, as JSON
	Label     string
	AriaLabel string // Label with the name, for screen readers
	Purpose   string // shown next to a button that has no other context
	Prefix    string // of the question and the result; see [mirrorPrefix]
	Question  string
	Effects   []string // what the operation does, and its consequences
	Fields    string   // the dialog's input field: reason, days, blobs or oid
	Days      int      // what the field days proposes, or 0 for the page's default
	Dangerous bool     // the operation reduces redundancy or discards data
}

// mirrorPrefix returns the start of a text about a mirror: its name if the server has several, or else "".
func mirrorPrefix(mirror string, st Status) string {
	if len(st.Mirrors) < 2 {
		return ""
	}
	return "Mirror " + plain(mirror) + ": "
}

// nameMirror sets the prefix of the actions on a mirror.
func nameMirror(mirror string, actions []action, st Status) {
	for i := range actions {
		actions[i].Prefix = mirrorPrefix(mirror, st)
	}
}

// ID identifies the button across refreshes of the page.
func (a action) ID() string { return fmt.Sprintf("%s %s %s %s", a.Op, a.Mirror, a.Backend, a.Body) }

// backendActions returns the operations on b that the mirror would currently accept.
func backendActions(m Mirror, b Backend) (all []action) {
	add := func(a action) {
		a.Mirror, a.Backend, a.AriaLabel = url.PathEscape(m.Name), url.PathEscape(b.Name), a.Label+" "+plain(b.Name)
		all = append(all, a)
	}
	name := plain(b.Name)
	full := b.Role == storage.RoleFull.String()
	if b.State == present.Failed || b.State == present.Disabled {
		add(action{Op: OpRecover, Label: "Recover", Question: fmt.Sprintf("Recover %s?", name), Effects: []string{
			"The backend is opened, compared with the others and resynced. It rejoins the in-sync set once it has caught up.",
			"The database stays available; commits may be delayed briefly.",
		}})
	}
	if !full && b.State != present.Disabled {
		add(action{Op: OpPromote, Label: "Promote", Question: fmt.Sprintf("Make %s a full backend?", name), Effects: []string{
			"The backend is resynced. After that, every commit waits for it, and it serves reads.",
		}})
	}
	if full && b.Configured != b.Role && !contradictory(m) && canWithdraw(m, b, true) {
		add(action{
			Op:        OpDemote,
			Label:     "Demote",
			Question:  fmt.Sprintf("Make %s %s again?", name, describeRole(b.Configured)),
			Dangerous: true,
			Effects:   append([]string{"Commits no longer wait for this backend, and it does not count toward the write quorum."}, withdrawalEffects(m, b)...),
		})
	}
	if b.State != present.Disabled && canWithdraw(m, b, false) {
		effects := []string{fmt.Sprintf("%s receives no writes, even after a restart, until you recover it.", name)}
		add(action{
			Op:        OpDisable,
			Label:     "Disable",
			Question:  fmt.Sprintf("Disable %s?", name),
			Effects:   append(effects, withdrawalEffects(m, b)...),
			Fields:    "reason",
			Dangerous: true,
		})
	}
	return all
}

// mirrorActions returns the operations on the whole mirror that it would currently accept.
func mirrorActions(m Mirror) (all []action) {
	stopped := contradictory(m)
	if m.Condition == raidstorage.Failed.String() && !stopped {
		return nil
	}
	all = verifyActions(m)
	if m.Pack == nil && !stopped {
		pack := action{
			Op:        OpPack,
			Mirror:    url.PathEscape(m.Name),
			Label:     "Pack",
			AriaLabel: "Pack " + plain(m.Name),
			Purpose:   "Remove old revisions to free disk space",
			Question:  "Pack the database?",
			Fields:    "days",
			Dangerous: true,
			Effects: []string{
				"Packing removes unreferenced objects from all backends, and old revisions from before the period that you choose.",
				"Removed revisions can no longer be viewed or used for undo. The database stays available during the pack.",
			},
		}
		if retention := time.Duration(m.PackRetention); retention > 0 {
			const day = 24 * time.Hour
			pack.Days = int((retention + day - 1) / day) // rounded up, to stay within the retention
			pack.Effects = append(pack.Effects,
				"A period shorter than "+present.Duration(retention)+" goes beyond the configured pack-retention.")
		}
		all = append(all, pack)
	}
	return all
}

// verifyActions returns the button that stops a detached verification, or the one that starts one if that is possible.
func verifyActions(m Mirror) []action {
	a := action{Op: OpVerify, Mirror: url.PathEscape(m.Name)}
	switch {
	case m.Verify != nil && !m.Verify.detached: // it ends with its command
		return nil
	case m.Verify != nil:
		a.Label, a.AriaLabel = "Stop the verification", "Stop the verification of "+plain(m.Name)
		a.Body = Request{Cancel: true}.String()
		a.Question, a.Effects = "Stop the verification?", []string{"Its partial results are discarded."}
		a.Dangerous = true
	case len(m.Membership.InSync) > 1:
		a.Label, a.AriaLabel = "Verify", "Verify "+plain(m.Name)
		a.Body = Request{Detach: true}.String()
		a.Purpose = "Compare the contents of the backends"
		a.Question, a.Fields = "Verify the backends?", "blobs"
		backends := plain(present.Join(m.Membership.InSync))
		a.Effects = []string{
			fmt.Sprintf("All data on %s is read and compared. On a large database this takes hours and keeps the disks busy.", backends),
			"A backend with incorrect data is removed from the in-sync set and serves no more reads.",
			"The verification continues if you close this page.",
		}
	default:
		return nil
	}
	return []action{a}
}

// canWithdraw reports whether the mirror would let b be disabled or, if role is set, demoted.
// Enough other backends must be in sync, and a demotion must leave enough full backends.
func canWithdraw(m Mirror, b Backend, role bool) bool {
	full, live := 0, 0
	for _, other := range m.Backends {
		if other.Role != storage.RoleFull.String() || other.Name == b.Name {
			continue
		}
		full++
		if other.State == present.InSync {
			live++
		}
	}
	need := max(1, m.WriteQuorum)
	if !role && contradictory(m) {
		need = 1 // disabling a backend resolves the contradiction
	}
	return (!role || full >= need) && (live >= need || !slices.Contains(m.Membership.InSync, b.Name))
}

// withdrawalEffects describes the consequences of removing b from the in-sync set. It returns nil
// if b is not in sync.
func withdrawalEffects(m Mirror, b Backend) []string {
	var left []string
	for _, name := range m.Membership.InSync {
		if name != b.Name {
			left = append(left, plain(name))
		}
	}
	switch {
	case b.State != present.InSync:
		return nil
	case len(left) < m.WriteQuorum:
		return []string{fmt.Sprintf("The write quorum is %d: commits will fail until you recover a backend.", m.WriteQuorum)}
	case len(left) == 1:
		return []string{fmt.Sprintf("%s will be the only in-sync backend. If its disk fails before another backend is recovered, data is lost.", left[0])}
	case len(left) == m.WriteQuorum:
		return []string{fmt.Sprintf("%s remain in sync. If one of them also fails, commits will fail.", capitalize(present.Join(left)))}
	}
	return []string{fmt.Sprintf("%s remain in sync.", capitalize(present.Join(left)))}
}
