package main

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/filestorage"
)

func (e env) fsRecover(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.flags("zeoraid fs recover", "DAMAGED FRESH", "Copies the readable data of the FileStorage DAMAGED to a new file, FRESH, and reports\n"+
		"the damage and the data lost. DAMAGED is only read. A record whose blob is missing is\n"+
		"copied without the blob.\n"+
		"Exit status: 0 no damage or loss, 2 damage or loss found, 3 the copy failed.")
	common.register(set)
	whole := set.Bool("whole", false, "skip damaged transactions instead of copying their readable records")
	blobs := set.String("blob-dir", "", "blob directory of DAMAGED; without it, blobs are ignored")
	freshBlobs := set.String("fresh-blob-dir", "", "blob directory to create for FRESH; use with -blob-dir")
	if status, ok := e.parse(set, args, 2, 2); !ok {
		return status
	}
	r := e.results(set.Arg(0), common.json)
	if err := checkCopyPaths(set.Arg(0), set.Arg(1)); err != nil {
		return r.end(nil, err, nil)
	}
	p := e.progress(set.Arg(0), common.quiet)
	report, err := filestorage.Recover(ctx, set.Arg(0), set.Arg(1), filestorage.InspectOptions{
		Found: r.found, Progress: p.update, Opaque: common.opaque, WholeOnly: *whole,
		BlobDir: *blobs, FreshBlobDir: *freshBlobs,
	})
	p.end()
	status := r.end(report, err, func(report *filestorage.Report) string {
		copied := contents(report)
		if *freshBlobs != "" {
			copied += ", " + counted(report.Blobs, "blob", "blobs")
		}
		return fmt.Sprintf("%s copied to %s; %s, %s lost", copied, set.Arg(1),
			counted(report.Findings, "finding", "findings"), counted(report.LostBytes, "byte", "bytes"))
	})
	if err != nil {
		return exitUnknown // there is no new file
	}
	return status
}
