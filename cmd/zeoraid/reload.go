package main

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

func (e env) reload(ctx context.Context, args []string) int {
	var f controlFlags
	var dryRun bool
	set := e.flags("zeoraid reload", "", "Makes the server reread its configuration file, prints the changes and applies them. A\n"+
		"reload can change the backends, quorums, read policy and timeouts of a mirror. A new or\n"+
		"replaced backend counts toward the quorum once it is resynced. The entire reload is\n"+
		"refused if it would leave too few backends in sync, or if a change requires a restart.\n"+
		"Exit status: 0 applied (with -dry-run: acceptable), 2 refused, 3 server unreachable or\n"+
		"usage error.")
	f.registerServer(set)
	set.BoolVar(&dryRun, "dry-run", false, "print the changes without applying them")
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	steps := []bool{true, false}
	if dryRun {
		steps = steps[:1]
	}
	var shown []string
	for i, dry := range steps {
		last := i == len(steps)-1
		end, err := f.client().Reload(ctx, dry, func(m admin.Message) {
			if f.json && (last || m.Type == admin.TypeEnd) {
				e.line(m)
			}
		})
		if err != nil {
			return e.unknown(&f, "reload", err)
		}
		if !f.json && !slices.Equal(end.Difference, shown) { // not what was shown, if the file was edited meanwhile
			for _, line := range end.Difference {
				say(e.stdout, "%s", line)
			}
		}
		shown = end.Difference
		if end.Failure != nil {
			if !f.json {
				e.verdict(admin.OpReload, end)
			}
			return exitFindings
		}
		if last || len(end.Difference) == 0 {
			if !f.json {
				e.verdict(admin.OpReload, end)
			}
			return exitClean
		}
	}
	return exitClean
}

// reloader puts edited configurations in force.
type reloader struct {
	slot   chan struct{} // one slot, which guards cfg
	cfg    *config.Config
	load   func() (*config.Config, error)
	opened *config.Opened
	logger *slog.Logger
	loaded func(*config.Config) // is told of what is in force, if it is not nil
}

func (r *reloader) reload(ctx context.Context, dryRun bool) ([]string, error) {
	select {
	case r.slot <- struct{}{}:
		defer func() { <-r.slot }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	cfg, err := r.load()
	if err != nil {
		return nil, &raidstorage.InvalidError{Op: "reload", Reason: plaintext.Line(err.Error())}
	}
	if !dryRun {
		defer systemd{r.logger}.reloading()()
		for _, w := range cfg.Warnings {
			r.logger.Warn("configuration warning", "fault", w.String())
		}
	}
	d, err := r.opened.Reload(ctx, r.cfg, cfg, r.logger, dryRun)
	if err != nil {
		r.logger.Warn("reload refused", "dry_run", dryRun, "difference", strings.Join(d.Changes, "; "), "err", err)
	}
	if err == nil && !dryRun {
		r.cfg = cfg
		if r.loaded != nil {
			r.loaded(cfg)
		}
	}
	var lines []string
	for _, change := range d.Changes {
		lines = append(lines, "mirror "+d.Mirror+": "+change)
	}
	return lines, err
}
