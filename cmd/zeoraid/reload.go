package main

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/admin"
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
		if end.Failure == nil && !last && len(end.Difference) > 0 {
			continue
		}
		if !f.json {
			e.verdict(admin.OpReload, end)
		}
		if end.Failure != nil {
			return exitFindings
		}
		break
	}
	return exitClean
}
