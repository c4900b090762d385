package main

import (
	"context"
	"fmt"
	"math"

	"github.com/zeoraid/raidstorage/filestorage"
)

func (e env) fsCheck(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.flags("zeoraid fs check", "FILE...", "Checks FileStorage files: structure, pointers, index files, pickles and references to\n"+
		"missing objects. Orphaned blob files and leftover temporary files are reported as\n"+
		"warnings. The files are only read and may be in use.\n"+
		"Exit status: 0 no errors (warnings are possible), 2 errors found, 3 the check could not\n"+
		"be completed.")
	common.register(set)
	live := set.Bool("live", false, "the file may be in use: ignore an unfinished last transaction and temporary files")
	blobs := set.String("blob-dir", "", "blob directory of FILE (one FILE only); without it, blobs are not checked")
	if status, ok := e.parse(set, args, 1, math.MaxInt); !ok {
		return status
	}
	if *blobs != "" && set.NArg() > 1 { // the blobs of one would belong to nothing in the others
		misused(set, "-blob-dir applies to a single FILE; check the files one by one")
		return exitUnknown
	}
	return e.inspectFiles(ctx, set.Args(), common.json, func(path string, r *results) int {
		p := e.progress(path, common.quiet)
		cut, checksums := false, 0
		found := func(f filestorage.Finding) {
			cut = cut || f.Kind == "truncated"
			if f.Kind == "checksum" {
				checksums++
			}
			r.found(f)
		}
		report, err := filestorage.Check(ctx, path, filestorage.InspectOptions{
			Found: found, Progress: p.update, Opaque: common.opaque, Live: *live, BlobDir: *blobs,
		})
		p.end()
		status := r.end(report, err, checkVerdict)
		if checksums > 1 && !common.json {
			e.hint("if another tool rewrote the file, as zodbconvert does, \"zeoraid fs rechecksum\" writes a copy with recomputed checksums")
		}
		if cut && !*live && !common.json {
			e.hint("if a server has the file open, the last transaction may still be in progress; check with -live")
		}
		return status
	})
}

func checkVerdict(r *filestorage.Report) string {
	text := fmt.Sprintf("%s, %s, %d bytes: ", contents(r), counted(r.Objects, "object", "objects"), r.Size)
	if r.Findings == 0 {
		text += "clean"
	} else {
		text += counted(r.Findings, "finding", "findings")
	}
	if r.Warnings > 0 {
		text += ", " + counted(r.Warnings, "warning", "warnings")
	}
	return text
}
