package admin

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// headline summarizes the condition of a mirror, and what it means for the site's users.
func headline(m Mirror, hosts map[string]ClusterHost) (t present.Tone, head, lead string) {
	var full, others []Backend
	var synced []string
	for _, b := range m.Backends {
		if b.Role != storage.RoleFull.String() {
			others = append(others, b)
			continue
		}
		full = append(full, b)
		if b.State == present.InSync {
			synced = append(synced, plain(b.Name))
		}
	}
	safe := fmt.Sprintf("The database is available, and every commit is stored on %s.", nameBackends(synced))
	if len(synced) == 1 {
		safe = fmt.Sprintf("The database is available, but only backend %s is in sync.", synced[0])
	}
	trouble := describeProblems(full, hosts)
	switch m.Condition {
	case raidstorage.Optimal.String():
		if trouble := describeProblems(others, hosts); trouble != "" {
			return present.Warn, "Operational, but " + trouble, describeRedundancy(synced)
		}
		return present.OK, "Healthy", describeRedundancy(synced)
	case raidstorage.Recovering.String():
		return present.Busy, trouble, safe
	case raidstorage.Degraded.String():
		return present.Warn, trouble, safe
	}
	switch {
	case len(synced) == 0:
		lead = "No backend is in sync: the database is unavailable."
	case m.Blocked != "":
		lead = capitalize(plain(m.Blocked)) + ". Reads still work. Commits resume as soon as this is fixed."
	case len(synced) < m.WriteQuorum:
		lead = fmt.Sprintf("The write quorum is %d, but only %s %s in sync. Reads still work.",
			m.WriteQuorum, nameBackends(synced), are(len(synced)))
	default:
		lead = capitalize(plain(m.Reason)) + ". " + resolutionHint(m)
	}
	if trouble != "" {
		return present.Bad, "Commits are failing: " + trouble, lead
	}
	return present.Bad, "Commits are failing", lead
}

// contradictory reports whether commits are failing although enough backends are in sync. That
// happens when backends disagree and there is no evidence which one is right.
func contradictory(m Mirror) bool {
	synced := 0
	for _, b := range m.Backends {
		if b.Role == storage.RoleFull.String() && b.State == present.InSync {
			synced++
		}
	}
	return m.Condition == raidstorage.Failed.String() && m.Blocked == "" && synced >= max(1, m.WriteQuorum)
}

// resolutionHint explains how to resolve a contradiction.
func resolutionHint(m Mirror) string {
	if len(m.Membership.InSync) > 1 {
		return "Verify the backends, then disable the faulty one."
	}
	return "Disable the faulty backend, then recover it." // a verification has identified it
}

// describeProblems lists the backends that are out of service, worst first. If the host of such a
// backend is down, it names the host instead.
func describeProblems(all []Backend, hosts map[string]ClusterHost) string {
	var parts, lost []string
	for _, b := range all {
		if host := hosts[b.Name]; b.lostWith(host) && !slices.Contains(lost, plain(host.Name)) {
			lost = append(lost, plain(host.Name))
		}
	}
	if len(lost) > 0 {
		parts = append(parts, hostsAreDown(lost))
	}
	for _, v := range [...]struct {
		what   string
		states []string
	}{{"down", []string{present.Failed, present.Suspect}}, {"resyncing", []string{present.Recovering}}, {"disabled", []string{present.Disabled}}} {
		var names []string
		for _, b := range all {
			if slices.Contains(v.states, b.State) && !b.lostWith(hosts[b.Name]) {
				names = append(names, plain(b.Name))
			}
		}
		if len(names) > 0 {
			parts = append(parts, fmt.Sprintf("%s %s %s", nameBackends(names), are(len(names)), v.what))
		}
	}
	return strings.Join(parts, ", ")
}

func describeRedundancy(synced []string) string {
	switch len(synced) {
	case 1:
		return "There is only one backend. Add a second one to protect against disk failure."
	case 2:
		return "Both backends hold every commit."
	}
	return fmt.Sprintf("All %d backends hold every commit.", len(synced))
}

// notesOf returns the notes below the headline of a mirror.
func notesOf(m Mirror, vc viewContext) (all []string) {
	if b := vc.blocked; b.waiting > 0 {
		all = append(all, fmt.Sprintf("A client has held the commit lock for %s, and %s waiting. To find it, open Clients.",
			present.Duration(b.held), present.Count(b.waiting, "commit is", "commits are")))
	}
	for _, w := range pageWarnings(m) {
		all = append(all, warningNote(w))
	}
	if m.ClockNote != "" {
		all = append(all, warningNote(raidstorage.Warning{Message: m.ClockNote, Hint: packtime.MisdatedHint}))
	}
	background := m.Scrub != nil && m.Scrub.Last != nil
	if vc.verdict.foundDifferences() {
		more := "verify"
		if background && m.Scrub.Last.Ended.Equal(vc.verdict.Ended) {
			more = "details"
		}
		all = append(all, fmt.Sprintf("Last verification: %s. For details, run: %s",
			plain(vc.verdict.differences().Text), plain(vc.target.Command(more))))
	}
	if background && len(m.Scrub.Last.Unread) > 0 {
		if f := m.Scrub.Last.differences(); f.Kind == KindFailed {
			all = append(all, fmt.Sprintf("Last scrub: %s. For details, run: %s", plain(f.Text), plain(vc.target.Command("details"))))
		}
	}
	for _, b := range m.Backends {
		if present.MayBeLost(b.State, b.Reason) {
			all = append(all, fmt.Sprintf("Backend %s: %s. %s.", plain(b.Name), trimReason(b.Name, b.Reason), capitalize(hintLastCopy)))
		}
	}
	if c := m.CatchUp; c.Backend != "" {
		all = append(all, fmt.Sprintf("Commits may be delayed briefly to let backend %s catch up.", plain(c.Backend)))
	}
	if names := m.Membership.Unpacked; len(names) > 0 && m.Pack == nil {
		all = append(all, fmt.Sprintf("%s %s not yet packed to the same point as the other backends. The next pack corrects this.",
			capitalize(plain(nameBackends(names))), are(len(names))))
	}
	return all
}

// pageWarnings returns the warnings to list at the top of the page. Low disk space, the
// result of a verification and the errors of a backup have places of their own.
func pageWarnings(m Mirror) []raidstorage.Warning {
	return slices.DeleteFunc(slices.Clone(m.Warnings), func(w raidstorage.Warning) bool {
		return w.Kind == raidstorage.WarningDiskLow || w.Kind == raidstorage.WarningDamage || concernsBackup(m, w)
	})
}

func concernsBackup(m Mirror, w raidstorage.Warning) bool {
	return slices.ContainsFunc(m.Backups, func(b Backup) bool { return slices.Contains(b.Warnings, w.Kind) })
}

// backupNotes returns the warnings about backups that their cards do not show.
func backupNotes(m Mirror) (all []string) {
	for _, w := range m.Warnings {
		onCard := func(b Backup) bool { return w.Message == oneLine(present.BackupWarning(b.Name, b.Reason)) }
		if concernsBackup(m, w) && !slices.ContainsFunc(m.Backups, onCard) {
			all = append(all, warningNote(w))
		}
	}
	return all
}

func warningNote(w raidstorage.Warning) string {
	if w.Hint == "" {
		return sentence(w.String())
	}
	return sentence(w.String()) + " " + sentence(w.Hint)
}

// sentence makes a sentence of untrusted text. A command at its end gets no period, which would be copied with it.
func sentence(s string) string {
	for _, _, rest, found := cmdline.Cut(s); found; _, _, rest, found = cmdline.Cut(rest) {
		if rest == "" {
			return capitalize(plain(s))
		}
	}
	return capitalize(plain(s)) + "."
}

// plain makes untrusted text safe to display.
func plain(s string) string { return plaintext.Line(s) }

// trimReason removes the prefixes of a backend's reason that its place on the page makes redundant.
func trimReason(backend, reason string) string {
	reason = strings.TrimPrefix(reason, "recovery: ")
	return plain(strings.TrimPrefix(reason, "backend "+backend+": "))
}

func capitalize(s string) string {
	if s == "" || strings.HasPrefix(s, "zeoraid ") {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}

func are(n int) string { return present.Form(n, "is", "are") }

// nameBackends says what the names denote, because by default a mirror and a backend are both called 1.
func nameBackends(names []string) string {
	return present.Form(len(names), "backend ", "backends ") + present.Join(names)
}

// plural is present.Count with grouped digits.
func plural(n int64, one, many string) string {
	return groupDigits(n) + " " + present.Form(n, one, many)
}

// groupDigits separates thousands with a thin space, which no locale reads as a decimal point.
func groupDigits(n int64) string {
	digits := strconv.FormatInt(n, 10)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "\u202f" + digits[i:]
	}
	return digits
}
