package daemon

// A reload can add or remove databases (rule O23). This file has what a standalone server and a leader have in common.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// resyncStartTimeout is how long, in total, a mirror that is being added may wait for a resync to begin.
	resyncStartTimeout = 5 * time.Second
	backendPoll        = 50 * time.Millisecond
)

// databaseChange names the mirrors that only one of two configurations has.
type databaseChange struct{ added, removed []string }

func changedDatabases(have, file *config.Config) databaseChange {
	return databaseChange{added: mirrorsOnlyIn(file, have), removed: mirrorsOnlyIn(have, file)}
}

func mirrorsOnlyIn(cfg, other *config.Config) []string {
	return slices.DeleteFunc(mirrorNames(cfg), func(name string) bool { return mirrorNamed(other, name) != nil })
}

func mirrorNames(cfg *config.Config) []string { return slices.Sorted(maps.Keys(stateDirs(cfg))) }

func (c databaseChange) isEmpty() bool { return len(c.added)+len(c.removed) == 0 }

// withoutStorages returns a copy of cfg that lacks the named storages.
func withoutStorages(cfg *config.Config, names []string) *config.Config {
	rest := *cfg
	rest.Storages = slices.DeleteFunc(slices.Clone(cfg.Storages), func(v config.Storage) bool { return slices.Contains(names, v.Name) })
	return &rest
}

// onlyStorages returns a copy of cfg that has only the named storages.
func onlyStorages(cfg *config.Config, names []string) *config.Config {
	some := *cfg
	some.Storages = slices.DeleteFunc(slices.Clone(cfg.Storages), func(v config.Storage) bool { return !slices.Contains(names, v.Name) })
	return &some
}

func refuseReload(format string, args ...any) error {
	return &storage.InvalidError{Op: "reload", Reason: fmt.Sprintf(format, args...)}
}

// refuseOtherChanges returns the refusal of a reload that changes what, besides the databases.
func refuseOtherChanges(what ...string) error {
	return refuseReload("a reload that adds or removes a database cannot also change %s; use two reloads", strings.Join(what, ", "))
}

// describeDatabases returns the lines of a change from have to file, or refuses it.
func (d *daemon) describeDatabases(ctx context.Context, have, file *config.Config, barriers decision.Barriers) (lines []string, _ error) {
	c := changedDatabases(have, file)
	from, to := withoutStorages(have, c.removed), withoutStorages(file, c.added)
	if edited := editedMirrors(from, to); len(edited) > 0 {
		return nil, refuseOtherChanges("mirror " + edited[0])
	}
	rest := config.Diff(from, to)
	if len(rest.Fixed) > 0 {
		return nil, refuseReload("%s", strings.Join(rest.Fixed, "; "))
	}
	if len(c.added) > 0 && len(c.removed) > 0 {
		return nil, refuseReload("one reload cannot both add storage %s and remove storage %s; use two reloads", c.added[0], c.removed[0])
	}
	if err := d.checkOwnFiles(file); err != nil {
		return nil, refuseReload("%v", err)
	}
	barrier, err := barriers.Barrier(ctx)
	if err != nil {
		return nil, fmt.Errorf("look for an unfinished restore: %w", err)
	}
	if barrier.ID != "" || d.decisions.latest.Load().Active() {
		reason := "no database can be added or removed while a restore is unfinished"
		if len(barrier.Mirrors) > 0 { // they may no longer be configured, so the status does not show them
			reason += "; it covers " + strings.Join(barrier.Mirrors, ", ")
		}
		return nil, refuseReload("%s", reason)
	}
	for _, name := range c.added {
		lines = append(lines, "add storage "+name)
	}
	for _, name := range c.removed {
		lines = append(lines, "remove storage "+name)
	}
	return append(lines, rest.Sites...), nil
}

// checkOwnFiles returns an error if file has another directory for the server's own files, which are in use.
func (d *daemon) checkOwnFiles(file *config.Config) error {
	switch dir := string(d.decisions.dir); {
	case dir == "":
		return errors.New("adding the first <raidstorage> requires a restart")
	case dir != file.HostStateDir():
		return fmt.Errorf("the server keeps its own files in %s, so this change requires a restart", dir)
	}
	return nil
}

// canceledPacks returns a line for each of the named mirrors that is being packed.
func canceledPacks(opened *running.Opened, names []string) (lines []string) {
	for _, name := range names {
		if opened.Mirrors[name].Status().Pack != nil {
			lines = append(lines, "cancel the pack of storage "+name)
		}
	}
	return lines
}

// notAdded returns the refusal for a database that has failed to open with err.
func notAdded(err error) error {
	const advice = "correct that or take the section out again, because a restart with this file may fail"
	return refuseReload("no database was added: %s; %s", running.OneLine(running.ErrorLines(err)), advice)
}

// withDisks returns a context in which storages take turns on the disks with those of the start.
func (d *daemon) withDisks(ctx context.Context) context.Context {
	return openargs.With(ctx, func(a *openargs.Args) { a.Disks = d.disks })
}

// awaitBackends waits until missing finds no backend in the opened mirrors. It fails if such a backend is not being resynced.
func awaitBackends(ctx context.Context, opened *running.Opened, missing func(raidstorage.BackendStatus) bool) error {
	for _, name := range slices.Sorted(maps.Keys(opened.Storages)) {
		if err := awaitBackendsOf(ctx, opened.Storages[name].(*raidstorage.Mirror), missing); err != nil {
			return &running.StorageError{Name: name, Err: err}
		}
	}
	return nil
}

func awaitBackendsOf(ctx context.Context, m *raidstorage.Mirror, missing func(raidstorage.BackendStatus) bool) error {
	var shown progress.Relay
	defer shown.End()
	for idle := time.Duration(0); ; {
		st := m.Status()
		awaited := slices.DeleteFunc(slices.Clone(st.Backends), func(b raidstorage.BackendStatus) bool { return !missing(b) })
		if len(awaited) == 0 {
			return nil
		}
		if i := slices.IndexFunc(awaited, func(b raidstorage.BackendStatus) bool { return b.Recovery != nil }); i >= 0 {
			r := awaited[i].Recovery
			percent, _ := present.Resync(r.Transactions, r.TransactionsToDo, r.Bytes, r.BytesToDo)
			shown.Show(ctx, "copying to backend "+config.MemberName(st.Name, r.Backend), float64(percent)/100)
			deadline.Report(ctx) // a resync has its own timeouts
		} else if idle += backendPoll; idle > resyncStartTimeout {
			return fmt.Errorf("backend %s is %v: %s", awaited[0].Name, awaited[0].State, awaited[0].Reason)
		}
		if err := backoff.Sleep(ctx, backendPoll); err != nil {
			return err
		}
	}
}

// mirrorTasks runs a goroutine for each mirror. It is not safe for concurrent use.
type mirrorTasks struct {
	run   func(ctx context.Context, mirror string)
	stops map[string]func()
}

func newMirrorTasks(run func(ctx context.Context, mirror string)) *mirrorTasks {
	return &mirrorTasks{run: run, stops: make(map[string]func())}
}

// set starts the goroutines of the named mirrors that have none, and stops those of all others.
func (t *mirrorTasks) set(ctx context.Context, names []string) {
	for name, stop := range t.stops {
		if !slices.Contains(names, name) {
			stop()
			delete(t.stops, name)
		}
	}
	for _, name := range names {
		if t.stops[name] == nil {
			t.stops[name] = background.Go(ctx, func(ctx context.Context) { t.run(ctx, name) })
		}
	}
}
