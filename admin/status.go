package admin

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/nearest"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// These types are the JSON forms of those in package raidstorage. They encode tids as the 16 hex
// digits that the log shows, which no JSON parser rounds, and they can be decoded again.

// TID is a transaction id that is encoded in JSON as 16 hex digits.
type TID storage.TID

// String returns the 16 hex digits.
func (t TID) String() string { return storage.TID(t).String() }

// Dated returns the hex digits followed by the time that they encode, or "none" if t is 0.
func (t TID) Dated() string {
	if t == 0 {
		return "none"
	}
	return pointintime.Describe(storage.TID(t), time.UTC)
}

// MarshalText encodes t as 16 hex digits.
func (t TID) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText decodes the output of [TID.MarshalText]. It returns a [*storage.InvalidError]
// for invalid input.
func (t *TID) UnmarshalText(b []byte) error {
	v, err := storage.ParseTID(string(b))
	*t = TID(v)
	return err
}

// Status is the response to GET /status.
type Status struct {
	Time    time.Time `json:"time"`
	Version string    `json:"version,omitempty"` // of the responding server; empty up to release 0.10.0
	Mirrors []Mirror  `json:"mirrors"`           // sorted by name
	Servers []Served  `json:"servers"`           // the ZEO server's status for each storage, sorted by name
	Cluster *Cluster  `json:"cluster,omitempty"`
	// Notes states the limits of the protection that may be intended, and so raise no alert.
	Notes []string `json:"notes,omitempty"`
}

// Mirror is the JSON form of [raidstorage.Status].
type Mirror struct {
	Name        string     `json:"name"`      // the name under which the mirror is served
	Condition   string     `json:"condition"` // optimal, recovering, degraded, failed
	Reason      string     `json:"reason,omitempty"`
	Blocked     string     `json:"blocked,omitempty"` // why commits currently fail although enough backends are in sync
	LastTID     TID        `json:"last_tid"`
	WriteQuorum int        `json:"write_quorum"`
	Membership  Membership `json:"membership"`
	Backends    []Backend  `json:"backends"`
	Pack        *Pack      `json:"pack,omitempty"`
	// Site is the name of the declared site that has this mirror, if any.
	Site string `json:"site,omitempty"`
	// CatchUp reports how commits are delayed to let resyncs catch up.
	CatchUp raidstorage.CatchUpStatus `json:"catch_up"`
	Scrub   *Scrub                    `json:"scrub,omitempty"` // nil if scrubbing is off and no scrub has started
	// Warnings need attention even if the condition is optimal. Oldest first.
	Warnings []raidstorage.Warning `json:"warnings,omitempty"`
	Backups  []Backup              `json:"backups,omitempty"`
	// ClockNote is set while transactions are dated in the future. It is not among the Warnings, because
	// it can last for years, and no operator can end it.
	ClockNote string `json:"clock_note,omitempty"`
	// PackSchedule is nil if the mirror has no scheduled packs.
	PackSchedule *PackSchedule `json:"pack_schedule,omitempty"`
	// PackRetention is the configured pack-retention, even without a schedule, or 0.
	PackRetention storage.Duration `json:"pack_retention_ns,omitempty"`
	// Verify and Usage are nil unless a verification or a usage scan is running.
	Verify *RunningVerify `json:"verify,omitempty"`
	Usage  *RunningUsage  `json:"usage,omitempty"`
	// OldData lists where the backends can still hold deleted data, as of the last measurement.
	OldData []OldData `json:"old_data,omitempty"`
}

// Membership is the JSON form of [raidstorage.Membership].
type Membership struct {
	Epoch       uint64   `json:"epoch"`
	Mirror      string   `json:"mirror"`
	Members     []string `json:"members"`
	InSync      []string `json:"in_sync"`
	Disabled    []string `json:"disabled,omitempty"`
	Joining     string   `json:"joining,omitempty"`
	PackHorizon TID      `json:"pack_horizon"`
	Unpacked    []string `json:"unpacked,omitempty"`
	Damaged     []string `json:"damaged,omitempty"`
	// Roles has an entry for each backend whose current or configured role is not full.
	Roles map[string]raidstorage.MemberRole `json:"roles,omitempty"`
	Lock  *raidstorage.RecordLock           `json:"lock,omitempty"`
	// LostBlobs describes the blobs whose files are missing on every backend.
	LostBlobs *LostBlobs `json:"lost_blobs,omitempty"`
	Reason    string     `json:"reason"`
	Time      time.Time  `json:"time"`
}

// Backend is the JSON form of [raidstorage.BackendStatus], with disk usage and a hint.
type Backend struct {
	Name            string               `json:"name"`
	Place           string               `json:"place,omitempty"` // file path or server address, for display
	Role            string               `json:"role"`            // full, async, spare
	Configured      string               `json:"configured_role"` // same values as Role
	State           string               `json:"state"`           // in sync, suspect, failed, recovering, disabled, following, standby
	Reason          string               `json:"reason,omitempty"`
	Hint            string               `json:"hint,omitempty"` // advice for the operator
	Held            bool                 `json:"held,omitempty"` // see [raidstorage.BackendStatus.Held]
	Since           time.Time            `json:"since"`
	LastTID         TID                  `json:"last_tid"`
	LagTransactions int64                `json:"lag_transactions"` // -1 if unknown
	LagBytes        int64                `json:"lag_bytes"`        // -1 if unknown
	Lag             storage.Duration     `json:"lag_ns"`
	Counters        raidstorage.Counters `json:"counters"`
	Latency         storage.Duration     `json:"latency_ns"`
	// SizeBytes is the size of the backend's records and blobs, excluding the blobs of a ZEO server.
	// FreeBytes and DiskBytes are the free space and capacity of the backend's disk that has the least
	// free space. Each is -1 if unknown. The values come from the last measurement, which may be 30 s
	// old, or older while a disk hangs.
	SizeBytes int64 `json:"size_bytes"`
	FreeBytes int64 `json:"free_bytes"`
	DiskBytes int64 `json:"disk_bytes"`
	// RoomWarning is the low disk space warning, or empty if there is enough space.
	RoomWarning  string    `json:"room_warning,omitempty"`
	Recovery     *Recovery `json:"recovery,omitempty"`
	Successor    string    `json:"successor,omitempty"`
	History      []Change  `json:"history"`                 // oldest first
	Checked      *float64  `json:"checked,omitempty"`       // see [raidstorage.BackendStatus.Checked]
	CheckedBlobs *float64  `json:"checked_blobs,omitempty"` // see [raidstorage.BackendStatus.CheckedBlobs]
}

// Change is an entry in a backend's history. For an entry that is not a state change, From equals
// To.
type Change struct {
	Kind   string    `json:"kind"` // a [raidstorage.EventKind]: state, repair or room
	Time   time.Time `json:"time"`
	From   string    `json:"from"` // a state, or "starting"
	To     string    `json:"to"`
	Reason string    `json:"reason,omitempty"`
}

// Recovery is the progress of a resync, the JSON form of [raidstorage.RecoveryProgress].
type Recovery struct {
	Backend          string           `json:"backend"`
	Phase            string           `json:"phase"`
	Started          time.Time        `json:"started"`
	TID              TID              `json:"tid"`
	Target           TID              `json:"target"`
	Transactions     int64            `json:"transactions"`
	Bytes            int64            `json:"bytes"`
	TransactionsToDo int64            `json:"transactions_to_do"` // -1 if unknown
	BytesToDo        int64            `json:"bytes_to_do"`        // -1 if unknown
	Rate             float64          `json:"rate"`
	Left             storage.Duration `json:"left_ns"`
}

// Pack is the JSON form of [raidstorage.PackProgress].
type Pack struct {
	Phase    string    `json:"phase"`
	Started  time.Time `json:"started"`
	Reason   string    `json:"reason,omitempty"`
	Through  TID       `json:"through"`
	Cut      TID       `json:"cut"`
	Garbage  int64     `json:"garbage"` // -1 if unknown
	Packed   []string  `json:"packed"`
	Failed   []string  `json:"failed"`
	Compared int64     `json:"compared"`
	Limited  bool      `json:"limited,omitempty"` // Through is earlier than requested, because the backup is behind
	// Kept counts the objects that stay only because another storage refers to them, by that storage.
	Kept map[string]int64 `json:"kept,omitempty"`
	// NonPickles counts the unreachable objects that stay because their records are not pickles.
	NonPickles int64 `json:"non_pickles,omitempty"`
	// Unreadable names a storage whose references cannot be read, or a database on another server, so that no garbage is removed.
	Unreadable string `json:"unreadable,omitempty"`
	// Advice says why more garbage may stay than other storages use, and gives the remedy.
	Advice string `json:"advice,omitempty"`
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	// If the backends report no progress, Left is based on the last scheduled pack.
	Done float64          `json:"done,omitempty"`
	Left storage.Duration `json:"left_ns,omitempty"`
}

// Served is the JSON form of [zeoserver.Status].
type Served struct {
	Name              string    `json:"name"`
	Connections       int       `json:"connections"`
	Loads             int64     `json:"loads"`
	Stores            int64     `json:"stores"`
	Commits           int64     `json:"commits"`
	Aborts            int64     `json:"aborts"`
	ActiveTxns        int64     `json:"active_txns"`
	Conflicts         int64     `json:"conflicts"`
	ConflictsResolved int64     `json:"conflicts_resolved"`
	Waiting           int       `json:"waiting"`
	LockedSince       time.Time `json:"locked_since,omitzero"`
	LockHolder        string    `json:"lock_holder,omitempty"` // the client's address and label
	Start             time.Time `json:"start"`
	LastTID           TID       `json:"last_tid"`
	Timeout           bool      `json:"timeout"`
}

// Status returns the status that GET /status serves.
func (s *Server) Status() Status {
	st := Status{Time: s.cfg.Clock().UTC(), Mirrors: []Mirror{}, Servers: []Served{}, Cluster: s.clusterStatus()}
	st.Version = serverid.Version()
	if s.cfg.Notes != nil {
		st.Notes = s.cfg.Notes()
	}
	entries := s.entries()
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		backups := s.backups(name) // first, because it may update the mirror's warnings
		m := s.mirrorOf(name, entries[name])
		m.Backups, m.Site = backups, s.declaredSites().SiteOf(name)
		s.addJobs(&m)
		hosts := s.backendHosts(m, st.Cluster)
		for i, b := range m.Backends {
			if host := hosts[b.Name]; b.lostWith(host) {
				m.Backends[i].Hint = present.StartHost(host.Name)
			}
		}
		st.Mirrors = append(st.Mirrors, m)
	}
	for name, v := range s.served() {
		st.Servers = append(st.Servers, Served{
			Name:              name,
			Connections:       v.Connections,
			Loads:             v.Loads,
			Stores:            v.Stores,
			Commits:           v.Commits,
			Aborts:            v.Aborts,
			ActiveTxns:        v.ActiveTxns,
			Conflicts:         v.Conflicts,
			ConflictsResolved: v.ConflictsResolved,
			Waiting:           v.Waiting,
			LockedSince:       v.LockedSince,
			LockHolder:        v.LockHolder,
			Start:             v.Start,
			LastTID:           TID(v.LastTID),
			Timeout:           v.Timeout,
		})
	}
	slices.SortFunc(st.Servers, func(a, b Served) int { return strings.Compare(a.Name, b.Name) })
	return st
}

func (s *Server) served() map[string]zeoserver.Status {
	if s.cfg.Server == nil {
		return nil
	}
	return s.cfg.Server()
}

// freshStatus is Status after the monitors have measured the disks again.
func (s *Server) freshStatus(ctx context.Context) Status {
	const diskWait = 250 * time.Millisecond // after that the last known sizes are reported
	ctx, cancel := context.WithTimeout(ctx, diskWait)
	defer cancel()
	for _, e := range s.entries() {
		if e.monitor != nil {
			e.monitor.Refresh(ctx)
		}
	}
	return s.Status()
}

// statusFor returns the status for a request, with the reason why it was not forwarded to the leader.
func (s *Server) statusFor(r *http.Request) Status {
	st := s.freshStatus(r.Context())
	if why, ok := r.Context().Value(notForwardedKey{}).(string); ok && st.Cluster != nil && st.Cluster.Reason == "" {
		st.Cluster.Reason = why
	}
	return st
}

func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request) {
	s.writeStatus(w, r, s.statusFor(r))
}

// writeStatus responds with st, reduced to one mirror if the request names one.
func (s *Server) writeStatus(w http.ResponseWriter, r *http.Request, st Status) {
	st.completeHints(s.hintTarget(r, ""))
	s.hideLockHolders(r, st.Servers)
	if name := r.URL.Query().Get("mirror"); name != "" {
		var names []string
		for _, m := range st.Mirrors {
			names = append(names, m.Name)
		}
		st.Mirrors = slices.DeleteFunc(st.Mirrors, func(m Mirror) bool { return m.Name != name })
		if len(st.Mirrors) == 0 {
			reject(w, http.StatusNotFound, Failure{Kind: KindInvalid, Text: noMirrorAmong(name, names)})
			return
		}
	}
	w.Header().Set("Content-Type", "application/json")
	writeJSON(w, st)
}

func (s *Server) noMirror(name string) string { return noMirrorAmong(name, s.mirrorNames()) }

func noMirrorAmong(name string, names []string) string {
	if len(names) == 0 {
		return fmt.Sprintf("unknown mirror %q: this server has no mirrors", name)
	}
	return fmt.Sprintf("unknown mirror %q (available: %s)", name, strings.Join(nearest.First(name, names), ", "))
}

func (s *Server) mirrorOf(name string, e mirrorEntry) Mirror {
	st := e.status()
	r := st.Membership
	m := Mirror{
		Name:        name,
		Condition:   st.Condition.String(),
		Reason:      oneLine(st.Reason),
		Blocked:     oneLine(st.Blocked),
		LastTID:     TID(st.LastTID),
		WriteQuorum: st.WriteQuorum,
		Membership: Membership{
			Epoch:       r.Epoch,
			Mirror:      r.Mirror,
			Members:     r.Members,
			InSync:      r.InSync,
			Disabled:    r.Disabled,
			Joining:     r.Joining,
			PackHorizon: TID(r.PackHorizon),
			Unpacked:    r.Unpacked,
			Damaged:     r.Damaged,
			Roles:       r.Roles,
			Lock:        r.Lock,
			LostBlobs:   lostBlobsOf(r.LostBlobs),
			Reason:      oneLine(r.Reason),
			Time:        r.Time,
		},
		Pack:      packOf(st.Pack),
		CatchUp:   st.CatchUp,
		Scrub:     scrubOf(st.Scrub),
		ClockNote: packtime.Misdated(st.LastTID, s.cfg.Clock()),
	}
	for _, w := range st.Warnings {
		w.Message, w.Hint = oneLine(w.Message), oneLine(w.Hint)
		m.Warnings = append(m.Warnings, w)
	}
	hasSource := slices.ContainsFunc(st.Backends, func(b raidstorage.BackendStatus) bool { return b.State == raidstorage.StateInSync })
	for _, b := range st.Backends {
		usage := e.monitor.Room(b.Name)
		backend := backendOf(b, usage, hasSource)
		if e.isClosed() { // no operation on a backend can help
			backend.Hint = m.Reason
		}
		m.Backends = append(m.Backends, backend)
		if e.monitor != nil {
			m.OldData = append(m.OldData, oldDataOf(b, r, usage)...)
		}
	}
	s.addPackSchedule(&m)
	return m
}

// backendOf describes b. hasSource reports whether any backend is in sync.
func backendOf(b raidstorage.BackendStatus, usage monitor.Room, hasSource bool) Backend {
	hint := hintFor(b)
	switch {
	case b.Unreadable && hasSource:
		hint = replaceHint(b.Name)
	case usage.Low == "":
	case hint == "":
		hint = hintLowSpace
	case b.State == raidstorage.StateFailed:
		hint = "free space on its disk and fix any other reported error, then run: " + cmdline.OnBackend("recover", b.Name, "-wait")
	}
	if isFaulty := b.State == raidstorage.StateFailed || b.State == raidstorage.StateSuspect; isFaulty && !hasSource {
		hint += "; " + present.PreviewRestore
	}
	return Backend{
		Name:            b.Name,
		Place:           b.Place,
		Role:            b.Role.String(),
		Configured:      b.Configured.String(),
		State:           b.State.String(),
		Reason:          oneLine(b.Reason),
		Successor:       oneLine(b.Successor),
		Hint:            hint,
		Since:           b.Since,
		Held:            b.Held,
		LastTID:         TID(b.LastTID),
		LagTransactions: b.LagTransactions,
		LagBytes:        b.LagBytes,
		Lag:             b.Lag,
		Counters:        b.Counters,
		Latency:         b.Latency,
		Checked:         b.Checked,
		CheckedBlobs:    b.CheckedBlobs,
		Recovery:        recoveryOf(b.Recovery),
		History:         changesOf(b.History),
		SizeBytes:       usage.Size(),
		FreeBytes:       usage.Free,
		DiskBytes:       usage.Disk,
		RoomWarning:     oneLine(usage.Low),
	}
}

func changesOf(history []raidstorage.Event) []Change {
	all := []Change{}
	for _, e := range history {
		c := Change{Kind: string(e.Kind), Time: e.Time, From: e.From.String(), To: e.To.String(), Reason: oneLine(e.Reason)}
		if e.Initial {
			c.From = "starting"
		}
		all = append(all, c)
	}
	return all
}

// hintLowSpace is the advice for a disk that is nearly full.
const hintLowSpace = "delete unneeded files, such as a Data.fs.old from an earlier pack, or enlarge the disk; if it fills up, the mirror continues without this backend, and if all disks fill up, commits fail"

// hintLastCopy is the advice for a faulty backend that is the last one in sync.
const hintLastCopy = "recover or add another backend before you stop the server: stopping it may lose the data on this backend"

// hintFor returns advice for the operator about a backend, or "".
func hintFor(b raidstorage.BackendStatus) string {
	if b.Held {
		return "do what the reason says; only to overwrite this backend where it is now, run: " + cmdline.OnBackend("recover", b.Name, "-wait")
	}
	if b.NeedsRollback {
		return "inspect the data that only this backend has; to set it aside and resync the backend, run: " + cmdline.OnBackend("recover", b.Name, "-rollback", "-wait")
	}
	if b.Role != storage.RoleFull && b.State == raidstorage.StateFailed {
		return "the mirror retries automatically; check that its server or disk is available, then run: " + cmdline.OnBackend("recover", b.Name)
	}
	switch b.State {
	case raidstorage.StateInSync:
		if b.MayBeLost() {
			return hintLastCopy
		}
	case raidstorage.StateSuspect:
		return "a request to the backend failed, and the mirror will either drop it or confirm that it is in sync; check its server or disk"
	case raidstorage.StateFailed:
		return "check that its server or disk is available and fix the reported error, then run: " + cmdline.OnBackend("recover", b.Name, "-wait")
	case raidstorage.StateDisabled:
		return "to return it to service, run: " + cmdline.OnBackend("recover", b.Name, "-wait")
	case raidstorage.StateRecovering:
		return "the resync needs no action; to follow its progress, run: " + cmdline.OnBackend("recover", b.Name, "-wait")
	}
	return ""
}

func recoveryOf(p *raidstorage.RecoveryProgress) *Recovery {
	if p == nil {
		return nil
	}
	return &Recovery{
		Backend: p.Backend, Phase: string(p.Phase), Started: p.Started, TID: TID(p.TID), Target: TID(p.Target),
		Transactions: p.Transactions, Bytes: p.Bytes, TransactionsToDo: p.TransactionsToDo, BytesToDo: p.BytesToDo,
		Rate: p.Rate, Left: p.Left,
	}
}

func packOf(p *raidstorage.PackProgress) *Pack {
	if p == nil {
		return nil
	}
	return &Pack{
		Phase: string(p.Phase), Started: p.Started, Reason: oneLine(p.Reason), Through: TID(p.Through), Cut: TID(p.Cut),
		Garbage: p.Garbage, Packed: p.Packed, Failed: p.Failed, Compared: p.Compared, Limited: p.Limited, Done: p.Done, Left: p.Left,
		Kept: p.Kept, NonPickles: p.NonPickles, Unreadable: p.Unreadable, Advice: p.Advice,
	}
}

// oneLine collapses the white space in a reason or message. It does not escape anything: code that
// displays the text must use package plaintext.
func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }

// LostBlobs is the JSON form of [raidstorage.LostBlobs]. It describes blobs whose records exist but
// whose files are missing on every backend.
type LostBlobs struct {
	Count int64      `json:"count"`
	First []LostBlob `json:"first"`
	Text  string     `json:"text"` // a one-line, human-readable summary
}

// LostBlob identifies one lost blob.
type LostBlob struct {
	OID OID `json:"oid"`
	TID TID `json:"tid"`
}

func lostBlobsOf(l *raidstorage.LostBlobs) *LostBlobs {
	if l == nil {
		return nil
	}
	all := &LostBlobs{Count: l.Count, First: []LostBlob{}, Text: l.String()}
	for _, b := range l.First {
		all.First = append(all.First, LostBlob{OID(b.OID), TID(b.TID)})
	}
	return all
}
