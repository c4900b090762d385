package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/setup/advice"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// fs dispatches the commands for FileStorage files.
func (e env) fs(ctx context.Context, args []string) int {
	return e.dispatch(ctx, "zeoraid fs", args, []subcommand{
		{"check", "check FileStorage files for corruption", e.fsCheck},
		{"dump", "print the transactions and records of FileStorage files", e.fsDump},
		{"recover", "copy the readable data of a damaged file to a new file", e.fsRecover},
		{"rechecksum", "copy a file that another tool rewrote, with recomputed checksums", e.fsRechecksum},
	})
}

// fsFlags are the flags that the fs commands share.
type fsFlags struct {
	json, quiet, opaque bool
}

func (f *fsFlags) register(set *flag.FlagSet) {
	set.BoolVar(&f.json, "json", false, "print one JSON object per line")
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	set.BoolVar(&f.opaque, "opaque", false, "record data are not pickles: do not parse them")
}

// jsonFinding is the JSON form of a [filestorage.Finding], with the file name.
type jsonFinding struct {
	Type    string `json:"type"`
	File    string `json:"file"`
	Kind    string `json:"kind"`
	Offset  int64  `json:"offset"`
	Length  int64  `json:"length,omitempty"`
	TID     string `json:"tid,omitempty"`
	OID     string `json:"oid,omitempty"`
	Warning bool   `json:"warning,omitempty"`
	Text    string `json:"text"`
}

// jsonSummary is the last JSON line for a file.
type jsonSummary struct {
	Type         string `json:"type"`
	File         string `json:"file"`
	Size         int64  `json:"size"`
	Transactions int64  `json:"transactions"`
	Records      int64  `json:"records"`
	Objects      int64  `json:"objects"`
	Findings     int64  `json:"findings"`
	Warnings     int64  `json:"warnings,omitempty"`
	LostBytes    int64  `json:"lost_bytes"`
	Blobs        int64  `json:"blobs,omitempty"`
}

// results prints the findings for one file. Write errors are reported by finish.
type results struct {
	env
	out      *bufio.Writer
	progress *progress
	file     string
	json     bool
}

func (e env) newResults(file string, f fsFlags) *results {
	return &results{env: e, out: bufio.NewWriter(e.stdout), progress: e.newProgress(file, f.quiet), file: file, json: f.json}
}

func (r *results) printFinding(f filestorage.Finding) {
	l := jsonFinding{Type: "finding", File: r.file, Kind: f.Kind, Offset: f.Offset, Length: f.Length, Warning: f.Warning, Text: f.Text}
	if f.TID != 0 {
		l.TID = f.TID.String()
	}
	if f.Object {
		l.OID = f.OID.String()
	}
	if r.json {
		r.printJSON(l)
		return
	}
	text := r.file + ": " + f.Kind
	if f.Warning {
		text += " (warning)"
	}
	if f.Offset >= 0 {
		text += fmt.Sprintf(" at %d", f.Offset)
	}
	if f.Length > 0 {
		text += fmt.Sprintf(" (%d bytes)", f.Length)
	}
	if l.OID != "" {
		text += ", oid " + l.OID
	}
	if l.TID != "" {
		text += ", tid " + l.TID
	}
	printLine(r.out, "%s: %s", text, f.Text)
}

func (r *results) printJSON(v any) { writeJSON(r.out, v) }

// finish prints the summary for the file and any error, and returns the exit status. verdict
// formats the summary, and may be nil.
func (r *results) finish(report *filestorage.Report, err error, verdict func(*filestorage.Report) string) int {
	r.progress.clear()
	if report == nil {
		report = &filestorage.Report{}
	}
	switch {
	case r.json && err != nil:
		r.printJSON(newJSONFailure(fmt.Errorf("%s: %w", r.file, err), hintFor(err)))
	case r.json:
		r.printJSON(jsonSummary{
			Type: "report", File: r.file, Size: report.Size, Transactions: report.Transactions, Records: report.Records,
			Objects: report.Objects, Findings: report.Findings, Warnings: report.Warnings,
			LostBytes: report.LostBytes, Blobs: report.Blobs,
		})
	case err == nil && verdict != nil:
		printLine(r.out, "%s: %s", r.file, verdict(report))
	}
	err = errors.Join(err, r.out.Flush())
	if err != nil {
		printLine(r.stderr, "%s: %v", r.file, err)
		r.printHint(hintFor(err))
	}
	switch {
	case report.Findings > 0: // findings take precedence over an error
		return exitFindings
	case err != nil:
		return exitUnknown
	}
	return exitClean
}

// inspectFiles calls inspect for each path that passes checkDataFile, and returns the combined exit
// status.
func (e env) inspectFiles(ctx context.Context, paths []string, f fsFlags, inspect func(path string, r *results) int) int {
	status := exitClean
	for _, path := range paths {
		if ctx.Err() != nil {
			return worseStatus(status, exitUnknown)
		}
		r := e.newResults(path, f)
		if err := checkDataFile(path); err != nil {
			status = worseStatus(status, r.finish(nil, err, nil))
		} else {
			status = worseStatus(status, inspect(path, r))
		}
	}
	return status
}

// worseStatus combines the exit statuses for two files. Findings take precedence over an unreadable
// file.
func worseStatus(a, b int) int {
	if a == exitFindings || b == exitFindings {
		return exitFindings
	}
	return max(a, b)
}

// checkRegular rejects a path that is not a regular file. Opening a named pipe would block until it
// has a writer.
func checkRegular(path string) error {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil // opening the file reports the error
	case info.IsDir():
		return advice.With(errors.New("is a directory"), "specify the data file, usually "+filepath.Join(path, "Data.fs"))
	case !info.Mode().IsRegular():
		return advice.With(errors.New("not a regular file"), "specify a Data.fs file")
	}
	return nil
}

// checkDataFile is like checkRegular, and also rejects the files of a backup, which would seem damaged.
func checkDataFile(path string) error {
	if err := checkRegular(path); err != nil {
		return err
	}
	return location.RefuseBackupFile(path)
}

// checkCopyPaths returns an error unless source passes check and nothing exists at path.
func checkCopyPaths(source, path string, check func(string) error) error {
	if err := check(source); err != nil {
		return err
	}
	_, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return advice.With(errors.New(path+" already exists"), "existing files are never overwritten: specify a new path")
}

// hintFor returns advice for the operator about err, or "" if there is none.
func hintFor(err error) string {
	switch hint := cmp.Or(advice.Of(err), location.Hint(err)); {
	case hint != "":
		return hint
	case errtype.Is[*filestorage.LockedError](err):
		return "stop the process that has the file open, and try again"
	case errors.Is(err, fs.ErrNotExist):
		return "check the path"
	case errors.Is(err, fs.ErrPermission):
		return "run the command as the user who owns the file"
	case errors.Is(err, context.Canceled):
		return "interrupted; nothing was changed"
	}
	return ""
}

func describeContents(r *filestorage.Report) string {
	return fmt.Sprintf("%s, %s", plural(r.Transactions, "transaction", "transactions"), plural(r.Records, "record", "records"))
}

func (e env) fsCheck(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.newFlagSet("zeoraid fs check", "FILE...", "Checks FileStorage files: structure, pointers, index files, pickles and references to\n"+
		"missing objects. Orphaned blob files and leftover temporary files are reported as\n"+
		"warnings. The log and the blobs are also compared with the checksums beside FILE.\n"+
		"The files are only read and may be in use.\n"+
		"Exit status: 0 no errors (warnings are possible), 2 errors found, 3 the check could not\n"+
		"be completed.")
	common.register(set)
	live := set.Bool("live", false, "the file may be in use: ignore an unfinished last transaction and temporary files")
	blobs := set.String("blob-dir", "", "blob directory of FILE (one FILE only); without it, blobs are not checked")
	paths, status, ok := e.parseMixed(set, args, 1, math.MaxInt)
	if !ok {
		return status
	}
	if *blobs != "" && len(paths) > 1 { // the blobs of one file would be orphans in the others
		return usageError(set, "-blob-dir applies to a single FILE; check the files one by one")
	}
	return e.inspectFiles(ctx, paths, common, func(path string, r *results) int {
		cut, checksums := false, 0
		found := func(f filestorage.Finding) {
			cut = cut || f.Kind == "truncated"
			if f.Kind == "checksum" {
				checksums++
			}
			r.printFinding(f)
		}
		report, err := filestorage.Check(ctx, path, filestorage.InspectOptions{
			Found: found, Progress: r.progress.update, Opaque: common.opaque, Live: *live, BlobDir: *blobs,
		})
		status := r.finish(report, err, checkSummary)
		if checksums > 1 && !common.json {
			e.printHint("if another tool rewrote the file, as zodbconvert does, this writes a copy with recomputed checksums: " + cmdline.Salvage("rechecksum", path))
		}
		if cut && !*live && !common.json {
			e.printHint("if a server has the file open, the last transaction may still be in progress; check with -live")
		}
		return status
	})
}

func checkSummary(r *filestorage.Report) string {
	text := fmt.Sprintf("%s, %s, %d bytes: ", describeContents(r), plural(r.Objects, "object", "objects"), r.Size)
	if r.Findings == 0 {
		text += "clean"
	} else {
		text += plural(r.Findings, "finding", "findings")
	}
	if r.Warnings > 0 {
		text += ", " + plural(r.Warnings, "warning", "warnings")
	}
	return text
}

func (e env) fsDump(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.newFlagSet("zeoraid fs dump", "FILE...", "Prints the transactions and records of FileStorage files, and any damage.\n"+
		"Exit status: 0 no damage, 2 damage found, 3 a file could not be read.")
	common.register(set)
	paths, status, ok := e.parseMixed(set, args, 1, math.MaxInt)
	if !ok {
		return status
	}
	return e.inspectFiles(ctx, paths, common, func(path string, r *results) int {
		report, err := filestorage.Dump(ctx, path, r.out, filestorage.InspectOptions{
			Progress: r.progress.update, Opaque: common.opaque, JSON: common.json,
		})
		return r.finish(report, err, nil)
	})
}

func (e env) fsRecover(ctx context.Context, args []string) int {
	var common fsFlags
	set := e.newFlagSet("zeoraid fs recover", "DAMAGED FRESH", "Copies the readable data of the FileStorage DAMAGED to a new file, FRESH, and reports\n"+
		"the damage and the data lost. DAMAGED is only read. Bad sectors are skipped. A record\n"+
		"whose blob is missing is copied without the blob.\n"+
		"With a mirror, salvaging one backend is almost never right: \"zeoraid recover\" resyncs it\n"+
		"from an intact backend, and loses nothing.\n"+
		"Exit status: 0 no damage or loss, 2 damage or loss found, 3 the copy failed.")
	common.register(set)
	whole := set.Bool("whole", false, "skip damaged transactions instead of copying their readable records")
	blobs := set.String("blob-dir", "", "blob directory of DAMAGED; without it, blobs are ignored")
	freshBlobs := set.String("fresh-blob-dir", "", "blob directory to create for FRESH; use with -blob-dir")
	paths, status, ok := e.parseMixed(set, args, 2, 2)
	if !ok {
		return status
	}
	damaged, fresh := paths[0], paths[1]
	r := e.newResults(damaged, common)
	check := checkDataFile
	if filepath.Ext(damaged) == ".deltafs" { // its records can be salvaged if the rest of the backup is lost
		check = checkRegular
	}
	if err := checkCopyPaths(damaged, fresh, check); err != nil {
		return r.finish(nil, err, nil)
	}
	report, err := filestorage.Recover(ctx, damaged, fresh, filestorage.InspectOptions{
		Found: r.printFinding, Progress: r.progress.update, Opaque: common.opaque, WholeOnly: *whole,
		BlobDir: *blobs, FreshBlobDir: *freshBlobs,
	})
	status = r.finish(report, err, func(report *filestorage.Report) string {
		copied := describeContents(report)
		if *freshBlobs != "" {
			copied += ", " + plural(report.Blobs, "blob", "blobs")
		}
		return fmt.Sprintf("%s copied to %s; %s, %s lost", copied, fresh,
			plural(report.Findings, "finding", "findings"), plural(report.LostBytes, "byte", "bytes"))
	})
	if err != nil {
		return exitUnknown // there is no new file
	}
	if backup := location.RefuseBackupFile(damaged); backup != nil {
		e.printHint(backup.Error() + ", so the findings need not be damage; " + hintFor(backup))
	} else if report.Findings > 0 {
		e.printHint(resyncHint)
	}
	return status
}

// resyncHint keeps an operator from putting a salvaged file into a mirror that still has all the data.
const resyncHint = `if the file belongs to a mirror with an intact backend, do not use a salvaged copy: run "zeoraid verify -repair" or, ` +
	`if its backend has failed, move the file and its index elsewhere, and resync with "zeoraid recover NAME -wait"`

func (e env) fsRechecksum(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid fs rechecksum", "FILE FRESH", "Copies the FileStorage FILE to a new file, FRESH, and recomputes wrong transaction checksums.\n"+
		"Use it after another tool has rewritten the file, as a conversion to RelStorage and back does.\n"+
		"FILE is only read and must not be in use. A file with any other damage is refused.\n"+
		"Do not use it for disk corruption: the new checksums would hide that.\n"+
		"Exit status: 0 FRESH was written, 3 it was not.")
	quiet := set.Bool("quiet", false, "show no progress")
	opaque := set.Bool("opaque", false, "record data are not pickles: do not validate them")
	paths, status, ok := e.parseMixed(set, args, 2, 2)
	if !ok {
		return status
	}
	path, fresh := paths[0], paths[1]
	r := e.newResults(path, fsFlags{quiet: *quiet})
	if err := checkCopyPaths(path, fresh, checkDataFile); err != nil {
		return r.finish(nil, err, nil)
	}
	n, err := filestorage.Rechecksum(ctx, path, fresh, filestorage.InspectOptions{
		Found:    r.printFinding,
		Progress: r.progress.update,
		Opaque:   *opaque,
	})
	return r.finish(nil, err, func(*filestorage.Report) string {
		return fmt.Sprintf("copied to %s; %s recomputed", fresh, plural(n, "checksum", "checksums"))
	})
}
