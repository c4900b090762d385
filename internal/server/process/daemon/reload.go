package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// Each mirror has its own membership record, so a reload cannot change several atomically. It checks all
// of them, and then changes one after the other. If that stops half way, a repetition does the rest.

// storageDiff compares two configurations, without the storages other than the named one.
func storageDiff(from, to *config.Config, name string) config.Difference {
	return config.Diff(onlyStorages(from, []string{name}), onlyStorages(to, []string{name}))
}

// needsRestart reports whether a server must restart to change from have to next.
func needsRestart(have, next *config.Config) bool {
	return slices.ContainsFunc(slices.Concat(have.Storages, next.Storages), func(s config.Storage) bool {
		return len(storageDiff(have, next, s.Name).Fixed) > 0
	})
}

// editedMirrors returns the mirrors with changes that a reload can apply.
func editedMirrors(from, to *config.Config) (names []string) {
	for _, s := range from.Storages {
		if storageDiff(from, to, s.Name).Mirror != "" {
			names = append(names, s.Name)
		}
	}
	return names
}

// stepFunc applies the changes of mirror, which may be "", and leaves the postponed mirrors as they are.
type stepFunc func(mirror string, postponed []string, dryRun bool) ([]string, error)

// inSteps checks and then applies the changes of mirrors, and returns them, one per line.
func inSteps(mirrors []string, dryRun bool, step stepFunc) (lines []string, err error) {
	if len(mirrors) == 0 {
		return step("", nil, dryRun)
	}
	for i, name := range mirrors {
		more, err := step(name, slices.Concat(mirrors[:i], mirrors[i+1:]), true)
		lines = append(lines, slices.DeleteFunc(more, func(line string) bool { return slices.Contains(lines, line) })...)
		if err != nil {
			if len(mirrors) > 1 {
				err = fmt.Errorf("no mirror was changed: check mirror %s: %w", name, err)
			}
			return lines, err
		}
	}
	for i := 0; i < len(mirrors) && !dryRun && err == nil; i++ {
		if _, err = step(mirrors[i], mirrors[i+1:], false); err != nil && i > 0 {
			err = fmt.Errorf("changed mirror %s, but not %s; repeat the reload: %w", strings.Join(mirrors[:i], ", "), mirrors[i], err)
		}
	}
	return lines, err
}

// reloadMirrors is [running.Opened.Reload] for any number of mirrors. After each step, it calls applied with
// the configuration that is then in effect.
func reloadMirrors(ctx context.Context, opened *running.Opened, from, to *config.Config, logger *slog.Logger, dryRun bool, applied func(*config.Config)) ([]string, error) {
	return inSteps(editedMirrors(from, to), dryRun, func(_ string, postponed []string, dryRun bool) ([]string, error) {
		next := *to
		next.Storages = slices.Clone(to.Storages)
		for _, name := range postponed {
			named := func(s config.Storage) bool { return s.Name == name }
			next.Storages[slices.IndexFunc(next.Storages, named)] = from.Storages[slices.IndexFunc(from.Storages, named)]
		}
		d, err := opened.Reload(ctx, from, &next, logger, dryRun)
		if err == nil && !dryRun {
			from = &next
			applied(from)
		}
		return differenceLines(d), err
	})
}
