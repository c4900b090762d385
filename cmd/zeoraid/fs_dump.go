package main

import (
	"context"
	"math"

	"github.com/zeoraid/raidstorage/filestorage"
)

func (e env) fsDump(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.flags("zeoraid fs dump", "FILE...", "Prints the transactions and records of FileStorage files, and any damage.\n"+
		"Exit status: 0 no damage, 2 damage found, 3 a file could not be read.")
	common.register(set)
	if status, ok := e.parse(set, args, 1, math.MaxInt); !ok {
		return status
	}
	return e.inspectFiles(ctx, set.Args(), common.json, func(path string, r *results) int {
		p := e.progress(path, common.quiet)
		report, err := filestorage.Dump(ctx, path, r.out, filestorage.InspectOptions{
			Progress: p.update, Opaque: common.opaque, JSON: common.json,
		})
		p.end()
		return r.end(report, err, nil)
	})
}
