package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/subtree"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const subtreeHelp = "SOURCE is one of:\n\n" + locationHelp + "\n" + configHelp +
	"An archive is first restored to a temporary directory. To find OID and the transaction that\n" +
	"deleted it, use \"zeoraid log\".\n" +
	"Exit status: 0 success, 1 success with warnings, 3 refused, failed or interrupted."

// subtreeCommand holds what export and undelete share.
type subtreeCommand struct {
	env
	set        *flag.FlagSet
	selection  subtree.Selection
	before     location.Moment
	flags      *sourceFlags
	source     location.Location
	scratchDir string
	hasOID     bool
	progress   *progress
}

func (e env) newSubtreeCommand(name, about string) *subtreeCommand {
	set := e.newFlagSet(name, "SOURCE", about+subtreeHelp)
	c := &subtreeCommand{env: e, set: set, flags: e.newSourceFlags(set, locationFlags(set)), progress: e.newProgress(name, false)}
	set.Func("oid", "`OID` of the object, in hexadecimal, or the path of its blob file (required)", func(text string) (err error) {
		c.selection.OID, err = parseOID(text)
		c.hasOID = err == nil
		return err
	})
	set.Func("before", "use the state just before `TIME` (required), such as\n"+pointintime.Syntax, e.momentFlag(&c.before))
	set.BoolVar(&c.selection.AllowMissingBlobs, "allow-missing-blobs", false, "substitute empty files for lost blobs, instead of failing")
	set.StringVar(&c.scratchDir, "scratch-dir", "", "`DIR` with space for the database and its blobs, if SOURCE is an archive (default $TMPDIR)")
	set.BoolVar(&c.progress.quiet, "quiet", false, "show no progress")
	c.selection.Progress = func(objects int64) {
		c.progress.show(func() string { return "read " + plural(objects, "object", "objects") })
	}
	return c
}

// parse parses args. If ok is false, the command must exit with status.
func (c *subtreeCommand) parse(ctx context.Context, args []string) (status int, ok bool) {
	rest, status, ok := c.flags.parse(args, 1, 1)
	if !ok {
		return status, false
	}
	c.before.Before, c.selection.Before = true, c.before.TID
	switch {
	case !c.hasOID:
		return usageError(c.set, "-oid is required"), false
	case c.selection.Before == 0:
		return usageError(c.set, "-before is required"), false
	}
	c.source, ok = c.flags.locate(ctx, rest[0])
	return exitUnknown, ok
}

// withSource calls use with the opened source. An archive cannot load objects, so it is restored to
// a temporary file first.
func (c *subtreeCommand) withSource(ctx context.Context, use func(subtree.Selection) (subtree.Report, error)) (_ subtree.Report, err error) {
	defer c.progress.clear()
	source, sel := c.source, c.selection
	if source.Kind == location.Archive {
		dir, remove, err := makeScratchDir(c.scratchDir)
		if err != nil {
			return subtree.Report{}, location.Refuse("specify a writable directory with -scratch-dir",
				"create a scratch directory: %w", err)
		}
		defer remove()
		source = location.Location{
			Kind:    location.File,
			Target:  filepath.Join(dir, "Data.fs"),
			Options: location.Options{BlobDir: filepath.Join(dir, "blobs")},
		}
		if _, err := transfer.Run(ctx, transfer.Job{
			Source: c.source, Dest: source, At: c.before, NewFile: true,
			AllowMissingBlobs: true, // only those of the subtree matter
			Progress: func(r transfer.Result) {
				c.progress.show(func() string { return describeCopyProgress(r, c.now().Sub(c.progress.start)) })
			},
			CaughtUp: func(transfer.Result) {}, MissingBlob: func(storage.OID, storage.TID) {}, DamagedBlob: func(storage.OID, storage.TID) {},
			Warn: c.warning,
		}); err != nil {
			return subtree.Report{}, fmt.Errorf("restore to a scratch file: %w", err)
		}
	}
	if sel.Source, err = source.OpenSource(ctx, archive.Target{}, new(location.Check)); err != nil {
		return subtree.Report{}, fmt.Errorf("open %v: %w", source, err)
	}
	defer sel.Source.Close()
	if c.source.Kind != location.Archive { // the restore has checked an archive
		warning, err := source.CheckReach(ctx, sel.Source, c.before)
		if err != nil {
			return subtree.Report{}, err
		}
		c.warning(warning)
	}
	return use(sel)
}

func (c *subtreeCommand) warning(message string) {
	c.progress.clear()
	c.warn(c.set.Name(), message)
}

// fail reports err and returns the exit status.
func (c *subtreeCommand) fail(ctx context.Context, err error) int {
	hint := sourceHint(err, c.source)
	if unknown, ok := errors.AsType[*storage.OutcomeUnknownError](err); ok {
		err, hint = fmt.Errorf("the transaction may or may not have been committed: %w", unknown.Err), "run the same command again; repeating it is harmless"
	} else if ctx.Err() != nil {
		err, hint = errors.New("interrupted; nothing was changed"), ""
	}
	printLine(c.stderr, "%s: %v", c.set.Name(), err)
	c.printHint(hint)
	return exitUnknown
}

// printReport prints r and returns the exit status. outcome says what happened to the objects.
func (c *subtreeCommand) printReport(r subtree.Report, outcome string) int {
	printLine(c.stdout, "object %v (%s) as of %s", c.selection.OID, cmp.Or(r.Class, "unknown class"), describeTID(r.State))
	printLine(c.stdout, "%s with %s (%s) %s",
		plural(r.Objects, "object", "objects"), plural(r.Blobs, "blob", "blobs"), plaintext.Size(r.Bytes), outcome)
	list := func(s subtree.Sample, heading string) {
		if s.Count > 0 {
			printLine(c.stdout, "%s: %s", heading, plural(s.Count, "object", "objects"))
		}
		for _, name := range s.First {
			printLine(c.stdout, "  %s", name)
		}
		if more := s.Count - int64(len(s.First)); more > 0 {
			printLine(c.stdout, "  and %d more", more)
		}
	}
	list(r.InUse, "referenced, but still in use and left unchanged")
	list(r.Weak, "with weak or cross-database references, which are kept but not followed")
	list(r.Dangling, "warning: referenced, but already missing at that time")
	list(r.MissingBlobs, "warning: blob lost and replaced by an empty file")
	list(r.Raced, "warning: put back into use by another client just before the commit, and overwritten")
	if r.Dangling.Count+r.MissingBlobs.Count+r.Raced.Count > 0 {
		return exitRecovering
	}
	return exitClean
}

func (e env) export(ctx context.Context, args []string) int {
	c := e.newSubtreeCommand("zeoraid export", "Writes an earlier state of an object, with all objects and blobs that it references, to a\n"+
		"new .zexp file that ZODB and Zope can import. If parent pointers lead to most of the\n"+
		"database, the export is refused; use \"zeoraid undelete\" instead.\n")
	path := c.set.String("o", "", "write to the new `FILE` (default OID.zexp)")
	force := c.set.Bool("force", false, "export even if that includes the object's container or most of the database")
	if status, ok := c.parse(ctx, args); !ok {
		return status
	}
	*path = cmp.Or(*path, c.selection.OID.String()+".zexp")
	if err := location.CheckOutput(*path); err != nil {
		return c.fail(ctx, err)
	}
	r, err := c.withSource(ctx, func(sel subtree.Selection) (subtree.Report, error) { return subtree.Export(ctx, sel, *path, *force) })
	if err != nil {
		return c.fail(ctx, err)
	}
	status := c.printReport(r, "exported to "+*path)
	if r.Weak.Count > 0 {
		printLine(e.stdout, "note: only ZODB 6.5.1 or later imports weak and cross-database references; "+
			"those that lead out of the export keep their oids, which on another site belong to other objects")
	}
	printLine(e.stdout, "next: import the file with Import/Export in Zope's management interface, or with ZODB's importFile")
	return status
}

func (e env) undelete(ctx context.Context, args []string) int {
	c := e.newSubtreeCommand("zeoraid undelete", "Commits an earlier state of a deleted object, with the objects and blobs that it references,\n"+
		"to a running server, in one transaction and under the original oids. Objects that are still\n"+
		"reachable are never changed. The application must then attach the object to a container,\n"+
		"before the next pack; see docs/reference/recovery.md. For Zope and Plone, use zeoraid-undelete instead.\n"+
		"Without -yes, it is a dry run.\n")
	address := c.set.String("dest", "", "commit to the ZEO server at `ADDRESS`; required unless SOURCE is that server")
	yes := c.set.Bool("yes", false, "commit the objects; without this flag nothing is changed")
	if status, ok := c.parse(ctx, args); !ok {
		return status
	}
	dest, err := c.source, error(nil)
	if *address != "" {
		dest, err = location.Parse(*address, *c.flags.opts)
	}
	if err == nil && dest.Kind != location.Server {
		err = fmt.Errorf("%v is not a running server: specify the server to commit to with -dest HOST:PORT", dest)
	}
	if err != nil {
		return usageError(c.set, "%v", err)
	}
	r, err := c.undeleteTo(ctx, dest, !*yes)
	if err != nil {
		return c.fail(ctx, err)
	}
	if !*yes {
		status := c.printReport(r, "to write to "+dest.String())
		printLine(e.stdout, "dry run: nothing was changed; add -yes to commit")
		return status
	}
	status := c.printReport(r, fmt.Sprintf("written to %v in transaction %s", dest, describeTID(r.TID)))
	printLine(e.stdout, "next: attach the object to a container before the next pack, which would remove it again")
	printLine(e.stdout, "  in Zope, with -source after a pack: zeoraid-undelete -config zope.conf -oid %v -yes", c.selection.OID)
	printLine(e.stdout, "  in other applications: container[name] = connection.get(ZODB.utils.p64(%#x))", uint64(c.selection.OID))
	return status
}

func (c *subtreeCommand) undeleteTo(ctx context.Context, server location.Location, dryRun bool) (_ subtree.Report, err error) {
	dest := subtree.Destination{DryRun: dryRun}
	// Connect first, so that a wrong address is reported before a long restore.
	if dest.Storage, err = server.Open(ctx, !dryRun); err != nil {
		return subtree.Report{}, fmt.Errorf("open %v: %w", server, err)
	}
	defer dest.Storage.Close()
	if c.source.Kind == location.Archive {
		// The log is needed only for tiny databases, so damage at its end must not stop the undelete.
		if log, err := c.source.Read(ctx, archive.Target{FullHistory: true}); err == nil {
			defer log.Close()
			dest.Log = log
		}
	}
	return c.withSource(ctx, func(sel subtree.Selection) (subtree.Report, error) { return subtree.Undelete(ctx, sel, dest) })
}

// parseOID parses the value of an -oid flag.
func parseOID(text string) (storage.OID, error) {
	if oid, isBlob, err := blobdir.ParseFile(text); isBlob {
		return oid, err
	}
	oid, err := storage.ParseOID(strings.TrimPrefix(text, "0x"))
	if err != nil {
		return 0, errors.New("expected an oid of at most 16 hex digits, such as 0x1a2b")
	}
	return oid, nil
}
