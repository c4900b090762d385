package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// historyShown is the number of recent state changes that details prints for each backend.
const historyShown = 8

func (e env) details(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid details", "", "Shows the mirrors of a running server in detail: the state of each backend, when and why\n"+
		"it changed, and the suggested action.\n"+healthUsage)
	return e.runHealthCommand(ctx, set, args, "details", func(_ *adminFlags, st *admin.Status) {
		d := details{w: tabwriter.NewWriter(e.stdout, 0, 8, 2, ' ', 0), now: st.Time}
		for _, m := range st.Mirrors {
			d.mirror(m)
		}
		d.cluster(st.Cluster, st.Mirrors)
		for _, s := range st.Servers {
			d.served(s)
		}
		for _, note := range st.Notes {
			d.heading("note: %s", note)
		}
		d.heading("%s", describeVersions(st))
		d.w.Flush() // a write error cannot be reported
	})
}

// details prints names and values in two columns.
type details struct {
	w   *tabwriter.Writer
	now time.Time // the server's time
}

// heading starts a paragraph.
func (d details) heading(format string, args ...any) {
	d.w.Flush() // columns are aligned by paragraph
	printLine(d.w, format, args...)
}

// field prints a line, unless its value is empty.
func (d details) field(name, format string, args ...any) {
	if value := plaintext.Line(fmt.Sprintf(format, args...)); value != "" {
		fmt.Fprintf(d.w, "  %s\t%s\n", name, value)
	}
}

func (d details) mirror(m admin.Mirror) {
	d.heading("mirror %s: %s", m.Name, m.Condition)
	d.field("reason", "%s", m.Reason)
	for _, w := range m.Warnings {
		d.field("warning", "%v (%s, since %s)", w, w.Kind, formatTime(w.Since))
		d.field("hint", "%s", w.Hint)
	}
	d.field("last transaction", "%s", m.LastTID.Dated())
	d.field("note", "%s", m.ClockNote)
	_, full := countFull(m)
	d.field("write quorum", "%d of %s", m.WriteQuorum, present.Count(full, "backend", "backends"))
	r := m.Membership
	d.field("membership", "epoch %d since %s: %s", r.Epoch, formatTime(r.Time), r.Reason)
	d.field("in sync", "%s", strings.Join(r.InSync, ", "))
	d.field("disabled", "%s", strings.Join(r.Disabled, ", "))
	d.field("pack pending", "%s", strings.Join(r.Unpacked, ", "))
	d.field("damaged", "%s", strings.Join(r.Damaged, ", "))
	if r.LostBlobs != nil {
		d.field("lost blobs", "%s", r.LostBlobs.Text)
	}
	if r.PackHorizon != 0 {
		d.field("packed to", "%s", r.PackHorizon.Dated())
	}
	if p := m.Pack; p != nil {
		d.field("pack", "%s, since %s, to %s", strings.TrimSpace(string(p.Phase)+" "+p.Reason), formatTime(p.Started), p.Through.Dated())
	}
	for _, line := range scheduleLines(m.PackSchedule, d.now) {
		name, text, _ := strings.Cut(line, ": ")
		d.field(name, "%s", text)
	}
	if c := m.CatchUp; c.Backend != "" {
		d.field("catching up", "%v", &c)
	}
	d.scrub(m.Scrub)
	for _, b := range m.Backends {
		d.backend(b, m.OldData)
	}
	for _, b := range m.Backups {
		d.backup(m.Name, b)
	}
}

// scrub prints the state of the background verification.
func (d details) scrub(s *admin.Scrub) {
	if s == nil {
		return
	}
	switch r := s.Running; {
	case r == nil && s.Next.IsZero(): // no further run is scheduled
	case r == nil:
		d.field("verification", "next run at %s", formatTime(s.Next))
	case s.Waits != "":
		d.field("verification", "%s, waiting for a %s", describeVerify(r), s.Waits)
	default:
		d.field("verification", "%s, since %s", describeVerify(r), formatTime(s.Started))
	}
	if r := s.Last; r != nil {
		d.field("last run", "%s, ended %s", describeVerify(&r.Verify), formatTime(r.Ended))
		d.field("degraded", "%s", strings.Join(r.Degraded, ", "))
		d.field("kept", "%s", r.Kept)
		for _, name := range slices.Sorted(maps.Keys(r.Unread)) {
			d.field("not compared", "%s: %s", name, r.Unread[name])
		}
		for _, name := range slices.Sorted(maps.Keys(r.Archives.Unread)) {
			d.field("not compared", "backup %s: %s", name, r.Archives.Unread[name])
		}
		name := "found"
		for _, f := range r.Listed[:min(len(r.Listed), historyShown)] {
			d.field(name, "%s", findingText(f))
			name = ""
		}
		if more := r.Findings - int64(min(len(r.Listed), historyShown)); more > 0 && name == "" {
			d.field(name, "and %d more", more)
		}
	}
}

func describeVerify(v *admin.Verify) string {
	text := fmt.Sprintf("%s: %s, %s, %s compared, %s", v.Phase, plural(v.Transactions, "transaction", "transactions"),
		plural(v.Objects, "object", "objects"), plaintext.Size(v.Bytes), plural(v.Findings, "finding", "findings"))
	if v.Repaired > 0 {
		text += fmt.Sprintf(", %d of them repaired", v.Repaired)
	}
	return text
}

func (d details) backend(b admin.Backend, old []admin.OldData) {
	d.heading("backend %s: %s", b.Name, b.State)
	if b.Role != b.Configured {
		d.field("role", "%s, configured as %s", b.Role, b.Configured)
	} else if b.Role != storage.RoleFull.String() {
		d.field("role", "%s", b.Role)
	}
	d.field("location", "%s", b.Place)
	if b.SizeBytes > 0 {
		d.field("size", "%s", plaintext.Size(b.SizeBytes))
	}
	if b.DiskBytes > 0 {
		d.field("free", "%s of %s", plaintext.Size(b.FreeBytes), plaintext.Size(b.DiskBytes))
	}
	d.oldData(b.Name, old)
	d.field("since", "%s (%v)", formatTime(b.Since), max(0, d.now.Sub(b.Since)).Round(time.Second))
	d.field("reason", "%s", b.Reason)
	d.field("disk space", "%s", b.RoomWarning)
	if b.Successor != "" {
		d.field("replacement", "not in sync yet; the current storage is still needed: %s", b.Successor)
	}
	d.field("hint", "%s", b.Hint)
	d.field("last transaction", "%s", b.LastTID.Dated())
	if b.State != present.InSync && b.State != present.Standby {
		d.field("lag", "%s", describeLag(b))
	}
	d.field("counters", "%s (%d failed), %s, %s", plural(b.Counters.Loads, "load", "loads"), b.Counters.LoadErrors,
		plural(b.Counters.Commits, "commit", "commits"), plural(b.Counters.Faults, "fault", "faults"))
	d.field("checked reads", "%s", present.Coverage(b.Checked, b.CheckedBlobs))
	if c := b.Counters; c.ChecksumErrors > 0 {
		d.field("checksum errors", "%d; check the disk", c.ChecksumErrors)
		d.field("repairs", "%d", c.Repairs)
	} else if c.Repairs > 0 {
		d.field("repairs", "%d; the replaced data is preserved, see the history", c.Repairs)
	}
	if b.Latency > 0 {
		d.field("latency", "%v", b.Latency)
	}
	if r := b.Recovery; r != nil {
		_, copied := present.Resync(r.Transactions, r.TransactionsToDo, r.Bytes, r.BytesToDo)
		d.field("recovery", "%s, since %s, %s%s", r.Phase, formatTime(r.Started), copied, present.Left(time.Duration(r.Left)))
	}
	name := "history"
	for _, c := range b.History[max(0, len(b.History)-historyShown):] {
		d.field(name, "%s %s -> %s: %s", formatTime(c.Time), c.From, c.To, c.Reason)
		name = ""
	}
}

func (d details) served(s admin.Served) {
	d.heading("storage %s, served to ZEO clients", s.Name)
	d.field("clients", "%d", s.Connections)
	d.field("last transaction", "%s", s.LastTID.Dated())
	d.field("counters", "%s, %s, %s, %s, %s", plural(s.Loads, "load", "loads"), plural(s.Stores, "store", "stores"),
		plural(s.Commits, "commit", "commits"), plural(s.Aborts, "abort", "aborts"), plural(s.Conflicts, "conflict", "conflicts"))
	d.field("commit lock", "%s", d.lock(s))
}

func (d details) lock(s admin.Served) string {
	if s.LockedSince.IsZero() {
		return "free"
	}
	text := fmt.Sprintf("held for %v, %s",
		max(0, d.now.Sub(s.LockedSince)).Round(time.Millisecond), plural(int64(s.Waiting), "vote waiting", "votes waiting"))
	if s.LockHolder != "" {
		text += "; the holder is client " + s.LockHolder
	}
	return text
}

// cluster prints the leader and the state of each host.
func (d details) cluster(c *admin.Cluster, mirrors []admin.Mirror) {
	if c == nil {
		return
	}
	d.heading("cluster: %s", describeLeader(c, d.now, admin.ClusterHost.DisplayState))
	d.field("lease", "%v left", time.Duration(c.LeaseLeft).Round(100*time.Millisecond))
	took := time.Duration(c.TookOver).Round(time.Millisecond)
	d.field("takeovers", "%d on this host since it started; the last one took %v", c.TakeOvers, took)
	d.field("etcd", "%s", c.Error)
	for _, h := range c.Hosts {
		text := h.DisplayState()
		if h.State != "not there" {
			text += fmt.Sprintf(", reaches %s, ZEO address %s", describeReach(h, mirrors), h.ZEO)
			if !h.Since.IsZero() {
				text += ", running since " + formatTime(h.Since)
			}
		}
		switch {
		case h.Fallback && h.State != "never leads":
			text += ", leads only if no host with a full backend can"
		case h.Priority > 0:
			text += fmt.Sprintf(", priority %d", h.Priority)
		}
		if h.Fault != "" {
			text += ", cannot serve clients: " + h.Fault
		}
		d.field("host "+plaintext.Line(h.Name), "%s", text)
	}
}

// describeReach counts the backends of mirrors that a host reaches. A host that has not reloaded
// its configuration also announces backends that were removed. Without a leader, mirrors is empty.
func describeReach(h admin.ClusterHost, mirrors []admin.Mirror) string {
	if len(mirrors) == 0 {
		return present.Count(len(h.Reaches), "backend", "backends")
	}
	var reached, all int64
	for _, m := range mirrors {
		for _, b := range m.Backends {
			all++
			if slices.Contains(h.Reaches, m.Name+"/"+b.Name) {
				reached++
			}
		}
	}
	return fmt.Sprintf("%d of %s", reached, plural(all, "backend", "backends"))
}
