package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

const copyExitHelp = "Exit status: 0 complete, 1 data is damaged, or blobs are or may be missing, 2 the copy\n" +
	"differs from the source, 3 refused, failed or interrupted."

const minCopyProcs = 4

// copyFlags are the flags that copy and restore share.
type copyFlags struct {
	job         transfer.Job
	json, quiet bool
	args        []string // of the command, to repeat it
}

func (e env) newCopyFlags(set *flag.FlagSet, args []string) *copyFlags {
	f := &copyFlags{args: args}
	set.Func("at", "omit the transactions after `TIME`, such as\n"+pointintime.Syntax, e.momentFlag(&f.job.At))
	set.BoolVar(&f.job.AllowMissingBlobs, "allow-missing-blobs", false, "report missing blobs and continue without them, instead of failing;\na damaged blob in a copy is reported, but does not change the exit status")
	set.BoolVar(&f.job.NoBlobs, "no-blobs", false, "leave out the blobs of a new file, for staging or development; reading one then fails")
	set.StringVar(&f.job.ReuseBlobs, "reuse-blobs", "", "take the blobs of a new file from the blob directory `DIR` of an earlier copy where they\nare shown to be the same; DIR is not changed")
	set.BoolVar(&f.json, "json", false, "print one JSON object per line")
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	return f
}

func (e env) copy(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid copy", "SOURCE DEST", "Copies a database with its history, transaction ids and blobs, and then compares the copy\n"+
		"with what was read. SOURCE and DEST are each one of:\n\n"+locationHelp+"\n"+
		configHelp+
		"DEST must be new, empty or an earlier copy of SOURCE, which is then continued. A new file\n"+
		"is named DEST.partial until it is complete. Create an archive with \"zeoraid backup init\".\n"+
		"The flags for a file, a server or an archive apply to SOURCE and DEST alike. Between two\n"+
		"files or two archives, use -dest-blob-dir or -dest-key-file for DEST.\n"+copyExitHelp)
	f, opts := e.newCopyFlags(set, args), locationFlags(set)
	set.BoolVar(&f.job.Follow, "follow", false, "keep copying new transactions until SIGINT or SIGTERM")
	destBlobs := set.String("dest-blob-dir", "", "`DIR` for the blobs of DEST, if both sides are files")
	destKey := set.String("dest-key-file", "", "`FILE` with the key of DEST, if both sides are archives")
	source := e.newSourceFlags(set, opts)
	places, status, ok := source.parse(args, 2, 2)
	if !ok {
		return status
	}
	job := &f.job
	if job.Source, ok = source.locate(ctx, places[0]); !ok {
		return exitUnknown
	}
	var err error
	job.Dest, err = location.Parse(places[1], *opts)
	if job.Source.Kind == job.Dest.Kind || *destBlobs != "" {
		job.Dest.BlobDir = *destBlobs
	}
	if job.Source.Kind == job.Dest.Kind || *destKey != "" {
		job.Dest.KeyFile = *destKey
	}
	switch {
	case err != nil:
	case job.Follow && job.At.TID != 0:
		err = errors.New("-at and -follow exclude each other")
	case opts.BlobDir != "" && job.Source.Kind != location.File && job.Dest.Kind != location.File,
		*destBlobs != "" && job.Dest.Kind != location.File:
		err = errors.New("only a file has a blob directory; servers and archives manage their own blobs")
	}
	if err != nil {
		return usageError(set, "%v", err)
	}
	return e.runCopy(ctx, set.Name(), f)
}

// jsonCopy is a line of the JSON output of copy and restore. Its type is "missing-blob",
// "damaged-blob", "following" or "report".
type jsonCopy struct {
	Type string `json:"type"`
	OID  string `json:"oid,omitempty"`
	TID  string `json:"tid,omitempty"`
	*jsonCopyTotals
}

type jsonCopyTotals struct {
	Transactions int64      `json:"transactions"`
	Blobs        int64      `json:"blobs"`
	MissingBlobs int64      `json:"missing_blobs"`
	BlobsUnknown bool       `json:"blobs_unknown,omitempty"`
	Bytes        int64      `json:"bytes"`
	NoBlobs      bool       `json:"no_blobs,omitempty"`
	Reuse        *jsonReuse `json:"reuse,omitempty"`
	DamagedBlobs int64      `json:"damaged_blobs,omitempty"`
	DamagedLog   bool       `json:"damaged_log,omitempty"`
	OmittedFrom  string     `json:"omitted_history_from,omitempty"`
}

// jsonReuse divides the blobs of a copy with -reuse-blobs.
type jsonReuse struct {
	ReusedBlobs      int64 `json:"reused_blobs"`
	ReusedBytes      int64 `json:"reused_bytes"`
	TransferredBlobs int64 `json:"transferred_blobs"`
	TransferredBytes int64 `json:"transferred_bytes"`
}

func newJSONCopy(kind string, job transfer.Job, r transfer.Result) jsonCopy {
	totals := &jsonCopyTotals{
		Transactions: r.Transactions, Blobs: r.Blobs, MissingBlobs: r.MissingBlobs, BlobsUnknown: r.BlobsUnknown,
		Bytes: r.Bytes, NoBlobs: job.NoBlobs, DamagedBlobs: r.DamagedBlobs, DamagedLog: r.DamagedLog,
	}
	if r.Omitted.From != 0 {
		totals.OmittedFrom = r.Omitted.From.String()
	}
	if job.ReuseBlobs != "" {
		totals.Reuse = &jsonReuse{r.ReusedBlobs, r.ReusedBytes, r.Blobs - r.ReusedBlobs, r.TransferredBytes}
	}
	return jsonCopy{Type: kind, TID: r.Last.String(), jsonCopyTotals: totals}
}

// warn prints a warning of a command, unless message is empty.
func (e env) warn(command, message string) {
	if message != "" {
		printLine(e.stderr, "%s: warning: %s", command, message)
	}
}

// offerComplete returns the advice to repeat a failed copy from an archive up to its latest complete state, or "".
func (f *copyFlags) offerComplete(ctx context.Context, command string, failure error) string {
	source, needsBlobs := f.job.Source, !f.job.NoBlobs && !f.job.AllowMissingBlobs
	if source.Kind != location.Archive || f.job.Follow || !needsBlobs || !location.MayLackFiles(failure) {
		return ""
	}
	a, err := source.OpenArchive(ctx)
	if err != nil {
		return ""
	}
	target := archive.Target{At: f.job.At.Last(), Run: source.Run}
	return location.OfferComplete(ctx, a, target, failure, func(last, _ storage.TID) string {
		return cmdline.Build(slices.Concat(strings.Fields(command)[1:], location.WithAt(f.args, last.String()))...)
	})
}

// runCopy runs the job, reports on it and returns the exit status.
func (e env) runCopy(ctx context.Context, command string, f *copyFlags) int {
	p, job := e.newProgress(command, f.quiet), f.job
	report := func(line jsonCopy, format string, args ...any) {
		p.clear()
		if f.json {
			e.printJSON(line)
		} else {
			printLine(e.stdout, format, args...)
		}
	}
	job.Progress = func(r transfer.Result) {
		p.show(func() string { return describeCopyProgress(r, e.now().Sub(p.start)) })
	}
	job.CaughtUp = func(r transfer.Result) {
		p.quiet = p.quiet || !e.terminal // a log would grow forever
		report(newJSONCopy("following", job, r), "%s; following %v", describeCopy(job, r), job.Source)
	}
	job.MissingBlob = func(oid storage.OID, tid storage.TID) {
		report(jsonCopy{Type: "missing-blob", OID: oid.String(), TID: tid.String()}, "missing blob: oid %v, tid %v", oid, tid)
	}
	job.DamagedBlob = func(oid storage.OID, tid storage.TID) {
		report(jsonCopy{Type: "damaged-blob", OID: oid.String(), TID: tid.String()}, "%s", transfer.DescribeDamaged(oid, tid))
	}
	job.Warn = func(message string) {
		p.clear()
		e.warn(command, message)
	}
	// A thread that waits for fsync keeps its Go processor for a while, which would leave a CPU of a
	// small machine idle.
	if os.Getenv("GOMAXPROCS") == "" && runtime.GOMAXPROCS(0) < minCopyProcs {
		runtime.GOMAXPROCS(minCopyProcs)
	}
	r, err := transfer.Run(ctx, job)
	if err == nil {
		hasUnacceptedDamage := r.DamagedLog || r.DamagedBlobs > 0 && !job.AllowMissingBlobs
		report(newJSONCopy("report", job, r), "%s", describeCopy(job, r))
		if r.MissingBlobs > 0 || r.BlobDirOmitted || hasUnacceptedDamage {
			return exitRecovering
		}
		return exitClean
	}
	cause, hint := err, cmp.Or(f.offerComplete(ctx, command, err), sourceHint(err, job.Source, job.Dest))
	if ctx.Err() != nil {
		cause, hint = errors.New("interrupted"), "run the same command again to resume"
	}
	p.clear()
	if f.json {
		e.printJSON(newJSONFailure(cause, hint))
	}
	printLine(e.stderr, "%s: %v", command, cause)
	if r.Partial != "" {
		printLine(e.stderr, "%s: the incomplete copy is %s", command, r.Partial)
	}
	e.printHint(hint)
	if errors.Is(err, transfer.ErrDiffers) {
		return exitFindings
	}
	return exitUnknown
}

func describeCopy(job transfer.Job, r transfer.Result) string {
	end := "it is empty"
	if r.Last != 0 {
		end = "it ends at " + describeTID(r.Last)
	}
	if r.MissingBlobs > 0 {
		end += "; " + plural(r.MissingBlobs, "blob is", "blobs are") + " missing"
	}
	if r.DamagedBlobs > 0 {
		end += "; " + plural(r.DamagedBlobs, "blob is", "blobs are") + " damaged"
	}
	if r.DamagedLog {
		end += "; some transactions are damaged"
	}
	if r.BlobsUnknown {
		end += "; it cannot be determined whether it has all blobs"
	}
	if job.NoBlobs {
		end += "; its blobs were left out"
	}
	if job.ReuseBlobs != "" {
		end += fmt.Sprintf("; reused %s (%s), transferred %s (%s)", plural(r.ReusedBlobs, "blob", "blobs"), plaintext.Size(r.ReusedBytes),
			plural(r.Blobs-r.ReusedBlobs, "blob", "blobs"), plaintext.Size(r.TransferredBytes))
	}
	if r.Omitted.From != 0 {
		end += fmt.Sprintf("; like the packed database, it lacks the history before %s; to include what the archive has of that, "+
			"copy to a new file with -at %v, and then again without", describeTID(r.Omitted.Before), r.Omitted.From)
	}
	if r.Transactions == 0 {
		return fmt.Sprintf("%v is up to date; %s", job.Dest, end)
	}
	return fmt.Sprintf("copied and compared %s and %s (%s) to %v; %s", plural(r.Transactions, "transaction", "transactions"),
		plural(r.Blobs, "blob", "blobs"), plaintext.Size(r.Bytes), job.Dest, end)
}

func describeCopyProgress(r transfer.Result, elapsed time.Duration) string {
	if r.Comparing && r.Done == 0 {
		return "comparing: at " + pointintime.Format(r.Last, time.Local)
	}
	if r.Comparing {
		return fmt.Sprintf("comparing: %.0f%%", r.Done*100)
	}
	percent := ""
	if r.Done > 0 {
		percent = fmt.Sprintf("%.0f%%, ", r.Done*100)
	}
	return fmt.Sprintf("copying: %s%s, %s, at %s",
		percent, plaintext.Size(r.Bytes), present.Throughput(r.Bytes, elapsed), pointintime.Format(r.Last, time.Local))
}
