package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// healthUsage is the help text that status and details share.
const healthUsage = "Exit status: 0 optimal, 1 recovering or a warning, 2 degraded or failed, 3 unknown (server\n" +
	"unreachable, no mirror, or usage error)."

func (e env) status(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid status", "", "Shows the health of the mirrors of a running server. On a terminal, it prints a table of\n"+
		"the backends, how current the backups are, any problems and the commands that fix them.\n"+
		"Otherwise it prints one line for monitoring systems.\n"+healthUsage)
	return e.runHealthCommand(ctx, set, args, "status", func(_ *adminFlags, st *admin.Status) {
		width := terminalWidth(e.stdout)
		if width == 0 {
			printLine(e.stdout, "%s", summaryLine(st))
			return
		}
		o := statusTable{w: e.stdout, width: width, now: st.Time}
		for i, m := range st.Mirrors {
			if i > 0 {
				fmt.Fprintln(e.stdout)
			}
			o.mirror(m)
		}
		o.paragraph("\n", describeVersions(st))
		if led := describeLeader(st.Cluster, st.Time, admin.ClusterHost.DisplayState); led != "" {
			o.paragraph("\n", led)
			o.lostHosts(st)
		}
		for _, note := range st.Notes {
			o.paragraph("\n", "note: "+note)
		}
	})
}

// runHealthCommand fetches the status, prints it with show, and returns the exit status for the
// worst condition.
func (e env) runHealthCommand(ctx context.Context, set *flag.FlagSet, args []string, command string, show func(*adminFlags, *admin.Status)) int {
	f := adminFlags{env: e}
	f.registerSeveral(set)
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	st, err := e.fetchStatus(ctx, &f)
	switch {
	case err != nil:
	case st.Cluster == nil || len(st.Mirrors) > 0:
		err = f.narrow(st)
	case st.Cluster.Role == string(cluster.StandsBy): // there is a leader, but its admin API is unreachable
		st, err = nil, errors.New(noMirrorReason(st.Cluster))
	case f.json:
		e.printJSON(newJSONStatus(st))
		return exitFindings
	default:
		printLine(e.stdout, "%s", escapePipes(noMirrorReason(st.Cluster)))
		return exitFindings
	}
	if err != nil {
		if !f.json && terminalWidth(e.stdout) == 0 { // monitoring shows the first line of the output
			printLine(e.stdout, "unknown: %s", escapePipes(err.Error()))
		}
		if command == "details" && !f.json && !f.namesMirrors() && st != nil {
			show(&f, st) // a server without a mirror still has clients and commit locks
		}
		return e.reportUnknown(&f, command, err)
	}
	if f.json {
		e.printJSON(newJSONStatus(st))
	} else {
		show(&f, st)
	}
	return healthStatus(st)
}

// healthStatus returns the exit status for st.
func healthStatus(st *admin.Status) int {
	if len(st.Mirrors) == 0 { // a cluster without a leader
		return exitFindings
	}
	status := conditionStatus(worstCondition(st.Mirrors))
	if status == exitClean && needsAttention(st) {
		return exitRecovering // which monitoring shows as WARNING
	}
	return status
}

// describeVersions returns the version of the running server, or of each running host.
func describeVersions(st *admin.Status) string {
	if st.Version == "" {
		return "running version: 0.10.0 or earlier"
	}
	if st.Cluster == nil {
		return "running version: " + st.Version
	}
	var hosts []string
	for _, h := range st.Cluster.Hosts {
		if h.State != "not there" {
			hosts = append(hosts, cmp.Or(h.Version, "unknown")+" on "+h.Name)
		}
	}
	return "running versions: " + strings.Join(hosts, ", ")
}

// outageGrace is how long an asynchronous backend or a spare may be failed before it affects
// the exit status. Each is briefly in that state at startup and after a change of its role.
const outageGrace = 10 * time.Second

// needsAttention reports whether there is a problem that the mirrors' conditions do not reflect.
func needsAttention(st *admin.Status) bool {
	for _, m := range st.Mirrors {
		if len(m.Warnings) > 0 {
			return true
		}
		for _, b := range m.Backends {
			since, _ := present.Outage(b.Since, b.History)
			if present.MayBeLost(b.State, b.Reason) || b.State == present.Failed && st.Time.Sub(since) >= outageGrace {
				return true
			}
		}
	}
	c := st.Cluster
	return c != nil && (c.EtcdWarning != "" || c.NoFailover != "" && !c.NoFailoverByConfig)
}

// severity ranks a condition. An unknown condition ranks worst.
func severity(condition string) int {
	order := []string{raidstorage.Optimal.String(), raidstorage.Recovering.String(), raidstorage.Degraded.String(), raidstorage.Failed.String()}
	if i := slices.Index(order, condition); i >= 0 {
		return i
	}
	return len(order)
}

func worstCondition(mirrors []admin.Mirror) string {
	condition := raidstorage.Optimal.String()
	for _, m := range mirrors {
		if severity(m.Condition) > severity(condition) {
			condition = m.Condition
		}
	}
	return condition
}

func conditionStatus(condition string) int {
	switch severity(condition) {
	case 0:
		return exitClean
	case 1:
		return exitRecovering
	case 2, 3:
		return exitFindings
	}
	return exitUnknown
}

// summaryLine formats the status as the output of a Nagios plugin: text, "|" and performance data.
func summaryLine(st *admin.Status) string {
	var texts, numbers []string
	shownFor := make(map[string]string) // the first mirror of each warning; those about hosts concern all
	for _, m := range st.Mirrors {
		inSync, full := countFull(m)
		text := "mirror " + m.Name
		if len(st.Mirrors) > 1 {
			text += " is " + m.Condition
		}
		text += fmt.Sprintf(": %d of %s in sync", inSync, present.Count(full, "backend", "backends"))
		numbers = append(numbers, fmt.Sprintf("'%s_in_sync'=%d;;;0;%d", perfdataLabel(m.Name), inSync, full))
		for _, b := range m.Backends {
			if b.State != present.InSync {
				text += fmt.Sprintf(", %s %s", b.Name, b.State)
			}
			if b.Role == storage.RoleAsync.String() {
				text += ", " + describeLag(b)
				lag := "U" // the plugin convention for an unknown value
				if hasLag(b) {
					lag = fmt.Sprintf("%.3fs", b.Lag.Seconds())
				}
				numbers = append(numbers, fmt.Sprintf("'%s_%s_lag'=%s", perfdataLabel(m.Name), perfdataLabel(b.Name), lag))
			}
		}
		if m.Reason != "" {
			text += " (" + m.Reason + ")"
		}
		for _, w := range m.Warnings {
			if first, ok := shownFor[w.String()]; ok && first != m.Name {
				text += "; warning: " + w.Kind + ", as for mirror " + first
				continue
			}
			shownFor[w.String()] = m.Name
			text += "; warning: " + w.String()
		}
		if inSync == 0 && full > 0 {
			text += "; note: " + present.PreviewRestore
		}
		if m.ClockNote != "" {
			text += "; note: " + m.ClockNote
		}
		texts = append(texts, escapePipes(text))
	}
	if st.Cluster != nil {
		texts = append(texts, escapePipes(clusterSummary(st)))
	}
	for _, note := range st.Notes {
		texts = append(texts, "note: "+escapePipes(note))
	}
	return worstCondition(st.Mirrors) + ": " + strings.Join(texts, "; ") + " | " + strings.Join(numbers, " ")
}

// clusterSummary returns the cluster's part of the one-line status. Monitoring parses that line, so a fault
// that prevents a failover is an ordinary warning, and the line of a cluster without faults has no addition.
func clusterSummary(st *admin.Status) string {
	c := *st.Cluster
	reason := c.NoFailover
	c.NoFailover = ""
	led, warning := describeLeader(&c, st.Time, summaryState), "warning: failover is not possible: "+reason
	switch {
	case reason == "" || reason == c.EtcdObstacle || c.NoFailoverByConfig:
		return led
	case worstCondition(st.Mirrors) != raidstorage.Optimal.String(): // next to the problems of the mirrors
		return warning + "; " + led
	}
	return led + "; " + warning
}

// countFull counts the backends that count toward the quorum.
func countFull(m admin.Mirror) (inSync, all int) {
	for _, b := range m.Backends {
		if b.Role != storage.RoleFull.String() {
			continue
		}
		all++
		if b.State == present.InSync {
			inSync++
		}
	}
	return inSync, all
}

// describeLag describes how far a backend is behind, in the released format of the one-line status.
// The time lag is unknown if the backend is empty or has not been opened.
func describeLag(b admin.Backend) string {
	timed := hasLag(b)
	if b.LagTransactions < 0 && !timed {
		return "how far behind is not known"
	}
	text := "an unknown number of transactions"
	if b.LagTransactions >= 0 {
		text = plural(b.LagTransactions, "transaction", "transactions")
	}
	if b.LagBytes > 0 {
		text += fmt.Sprintf(", %.1f MiB", float64(b.LagBytes)/(1<<20))
	}
	if timed {
		text += fmt.Sprintf(", %v", time.Duration(b.Lag).Round(time.Millisecond))
	}
	return text + " behind"
}

// hasLag reports whether b.Lag is known.
func hasLag(b admin.Backend) bool { return b.LastTID != 0 || b.LagTransactions == 0 }

// escapePipes replaces "|", which would start the performance data.
func escapePipes(s string) string { return strings.ReplaceAll(s, "|", "/") }

// perfdataLabel replaces the characters that a performance data label cannot contain.
func perfdataLabel(s string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("'=| ", r) {
			return '_'
		}
		return r
	}, s)
}

// noMirrorReason explains why the responding host reports no mirror.
func noMirrorReason(c *admin.Cluster) string {
	switch c.Role {
	case string(cluster.StandsBy):
		return c.Reason
	case string(cluster.TakingOver):
		text := "taking over: host " + c.Host + " opens the mirrors"
		for _, t := range c.Startup {
			text += "; " + t.String()
		}
		if c.PreviousFailure != "" {
			text += "; before that, " + c.PreviousFailure
		}
		return text
	}
	if c.EtcdWarning != "" {
		return "no leader: " + c.Reason + "; warning: " + c.EtcdWarning
	}
	return "no leader: " + c.Reason
}

// summaryState returns a host's state as the one-line status names it, which monitoring parses.
func summaryState(h admin.ClusterHost) string {
	if h.State == string(cluster.StandsBy) {
		return "standing by"
	}
	return h.State
}

// describeLeader summarizes the leader and the standbys. It returns "" if there is no cluster.
func describeLeader(c *admin.Cluster, now time.Time, name func(admin.ClusterHost) string) string {
	if c == nil {
		return ""
	}
	text := fmt.Sprintf("led by %s for %s (term %d)", c.Leader, present.Duration(now.Sub(c.Led)), c.Term)
	by := make(map[string][]string)
	var states []string
	for _, h := range c.Hosts {
		if h.Name == c.Leader {
			continue
		}
		if by[h.State] == nil {
			states = append(states, h.State)
		}
		by[h.State] = append(by[h.State], h.Name)
	}
	for _, state := range states {
		text += fmt.Sprintf(", %s: %s", name(admin.ClusterHost{State: state}), strings.Join(by[state], " "))
	}
	if len(by[string(cluster.StandsBy)]) == 0 {
		text += ", nobody could take over"
	}
	warning := c.EtcdWarning
	if c.NoFailover != "" {
		text += "; failover is not possible: " + c.NoFailover
		warning = cmp.Or(c.EtcdBrief, warning)
	}
	if warning != "" {
		text += "; warning: " + warning
	}
	return text
}
