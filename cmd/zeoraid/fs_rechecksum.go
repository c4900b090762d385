package main

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/filestorage"
)

func (e env) fsRechecksum(ctx context.Context, args []string) int {
	set := e.flags("zeoraid fs rechecksum", "FILE FRESH", "Copies the FileStorage FILE to a new file, FRESH, and recomputes wrong transaction checksums.\n"+
		"Use it after another tool has rewritten the file, as a conversion to RelStorage and back does.\n"+
		"FILE is only read and must not be in use. A file with any other damage is refused.\n"+
		"Do not use it for disk corruption: the new checksums would hide that.\n"+
		"Exit status: 0 FRESH was written, 3 it was not.")
	quiet := set.Bool("quiet", false, "show no progress")
	opaque := set.Bool("opaque", false, "record data are not pickles: do not validate them")
	if status, ok := e.parse(set, args, 2, 2); !ok {
		return status
	}
	path, fresh := set.Arg(0), set.Arg(1)
	r := e.results(path, false)
	if err := checkCopyPaths(path, fresh); err != nil {
		return r.end(nil, err, nil)
	}
	p := e.progress(path, *quiet)
	n, err := filestorage.Rechecksum(ctx, path, fresh, filestorage.InspectOptions{Found: r.found, Progress: p.update, Opaque: *opaque})
	p.end()
	return r.end(nil, err, func(*filestorage.Report) string {
		return fmt.Sprintf("copied to %s; %s recomputed", fresh, counted(n, "checksum", "checksums"))
	})
}
