package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/storage"
)

// isRisky reports whether a command or flag discards data, reduces redundancy, disconnects clients or skips a
// confirmation. Such a name is never offered as the correction of a typo.
func isRisky(name string) bool {
	return slices.Contains([]string{
		"pack", "forget", "rewind", "allow-missing-blobs", "disable", "demote", "disconnect", "switchover",
		"force", "rollback", "repair", "adopt", "expire", "ignore-backup", "yes",
	}, name)
}

// registerYes adds the flag -yes to a command that can discard data.
func registerYes(set *flag.FlagSet, yes *bool) {
	set.BoolVar(yes, "yes", false, "do not ask for confirmation on a terminal")
}

// asks reports whether [env.confirm] asks the operator. yes is the flag -yes.
func (e env) asks(yes bool) bool { return !yes && e.stdin != nil }

// confirm shows what a command is about to discard, and reports whether to proceed. It does not ask if yes is
// set or the command is not interactive.
func (e env) confirm(ctx context.Context, yes bool, consequences ...string) bool {
	if !e.asks(yes) {
		return true
	}
	for _, consequence := range consequences {
		printLine(e.stderr, "%s", consequence)
	}
	fmt.Fprint(e.stderr, "Continue? [y/N] ")
	typed := make(chan string, 1)
	go func() { // a read from a terminal cannot be cancelled; after an interrupt the process exits
		const maxAnswer = 4096
		line, _ := bufio.NewReader(io.LimitReader(e.stdin, maxAnswer)).ReadString('\n') // an error means no
		typed <- line
	}()
	var line string
	select {
	case line = <-typed:
	case <-ctx.Done():
	}
	e.activity.answered()
	if !strings.HasSuffix(line, "\n") {
		fmt.Fprintln(e.stderr)
	} else if answer := strings.ToLower(strings.TrimSpace(line)); answer == "y" || answer == "yes" {
		return true
	}
	printLine(e.stderr, "cancelled; nothing was changed")
	return false
}

// discardsData reports whether a request removes or overwrites data.
func discardsData(op admin.Op, q admin.Request) bool {
	if q.DryRun {
		return false
	}
	return op == admin.OpPack || op == admin.OpRewind || op == admin.OpForget || q.Rollback || q.AcceptDamage
}

// checkServerNamed reports whether a command that discards data may run, and prints a usage error if not. An empty
// environment variable may have been meant to name another server than the default one.
func (f *adminFlags) checkServerNamed() bool {
	if _, named := f.givenAddress(); named || f.config != "" || f.env.site.named != "" {
		return true
	}
	for _, variable := range []string{adminEnvVar, configEnvVar} {
		if _, isSet := os.LookupEnv(variable); isSet {
			usageError(f.set, "$%s is empty, and this command can discard data; name the server with -config or -admin", variable)
			return false
		}
	}
	return true
}

// describeLoss describes the data that an operation on a mirror discards, or returns "" if there is none.
// now is the server's time.
func describeLoss(op admin.Op, q admin.Request, m *admin.Mirror, now time.Time, inCluster bool) string {
	switch {
	case op == admin.OpRecover && q.Rollback:
		return fmt.Sprintf("This removes from backend %s of mirror %s the transactions that no other backend has. If that is not enough, its whole log is set aside and copied again.", q.Backend, m.Name)
	case op == admin.OpForget && m.Name == q.Storage:
		return fmt.Sprintf("The cluster forgets the earlier database %s, and starts a new one with what its backends hold now, even if they are empty.", q.Storage)
	case op == admin.OpForget:
		loss := fmt.Sprintf("The next pack of mirror %s permanently removes the objects that only storage %s refers to, such as content that was moved there.", m.Name, q.Storage)
		if inCluster {
			loss += fmt.Sprintf(" If %s is a mirror that has left the configuration, the cluster also retires its membership record: should it return,"+
				" the cluster no longer knows which of its backends are current, and starts it even if they are empty.", q.Storage)
		}
		return loss
	case op != admin.OpPack || q.DryRun:
		return ""
	}
	history, through := "all history", storage.TIDFromTime(now.UTC().AddDate(0, 0, -q.Days))
	switch {
	case q.Through != 0:
		history, through = "the history up to "+q.Through.Dated(), storage.TID(q.Through)
	case q.Days != 0:
		history = "the history older than " + plural(int64(q.Days), "day", "days")
	}
	if q.IgnoreBackup {
		history += ", even if the backup lacks it,"
	}
	loss := fmt.Sprintf("This permanently removes %s from mirror %s; those transactions can no longer be undone. Use -dry-run for a preview.", history, m.Name)
	if warning := packtime.BeyondRetention(min(through, storage.TID(m.LastTID)), now, time.Duration(m.PackRetention)); warning != "" {
		loss += " Warning: " + warning + "."
	}
	return loss
}
