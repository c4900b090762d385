package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/server/reports/show"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const showHelp = "Prints objects, or their changes, as one line of JSON each. It needs neither Python nor the\n" +
	"application's code. The output can include passwords. SOURCE is one of:\n\n" + locationHelp + "\n" +
	configHelp + variableHelp +
	"OID is hexadecimal, such as 0x1f3a, or the path of a blob's file; the default is the root\n" +
	"object. PATH follows attributes and keys from the root or from an oid, and may be the path of\n" +
	"a URL in Zope. To see who changed a page's title, or who deleted the page, run:\n\n" +
	"  zeoraid show SOURCE /Plone/news/title -history\n\n" +
	"Exit status: 0 success, 2 some records are unreadable and their lines have \"error\", 3 failure."

// showCommand is what the show command was asked for.
type showCommand struct {
	env
	source               location.Location
	path                 show.Path
	all, history, follow bool
	mentions, scratchDir string
	before, after        location.Moment // zero if not given
	changes              storage.TID
	blobFile             string

	progress *progress
	printer  show.Printer
}

func (e env) show(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid show", "SOURCE [OID|PATH]", showHelp)
	c := &showCommand{env: e, before: location.Moment{Before: true}, progress: e.newProgress("show", false)}
	source := e.newSourceFlags(set, locationFlags(set))
	source.isOperand = namesObject
	c.defineFlags(set)
	asJSON := set.Bool("json", false, "print a failure as JSON too")
	rest, status, ok := source.parse(args, 1, 2)
	if !ok {
		return status
	}
	err := c.checkFlags(len(rest) == 2)
	if err == nil && len(rest) == 2 {
		c.path, err = show.ParsePath(rest[1])
	}
	if err != nil {
		return usageError(set, "%v", err)
	}
	if c.source, ok = source.locate(ctx, rest[0]); !ok {
		return exitUnknown
	}
	if c.source.Storage != "" && c.source.Kind != location.Server {
		return usageError(set, "-storage applies only to a ZEO server")
	}
	c.progress.quiet = c.progress.quiet || !e.terminal
	if e.ownsProcess {
		// Otherwise a crash exits with 2, which for this command means "finished, with unreadable records".
		debug.SetTraceback("crash")
	}
	err = c.run(ctx)
	c.progress.clear()
	if err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted")
		}
		e.printFailure(set.Name(), *asJSON, err, sourceHint(err, c.source))
		return exitUnknown
	}
	if failed := c.printer.Failed(); failed > 0 {
		printLine(e.stderr, `zeoraid show: %s unreadable; see "error" in the output`, plural(failed, "record is", "records are"))
		return exitFindings
	}
	return exitClean
}

// namesObject reports whether arg is an OID or a PATH, and not a source, which may be mistyped.
func namesObject(arg string) bool {
	if _, err := storage.ParseOID(arg); err == nil && len(arg) == 16 || strings.HasSuffix(arg, ".blob") {
		return true
	}
	l, err := location.Parse(arg, location.Options{})
	return arg == "/" || err == nil && l.Kind == location.File && !osfile.MayExist(arg) && !strings.HasSuffix(arg, ".fs")
}

func (c *showCommand) defineFlags(set *flag.FlagSet) {
	set.Func("before", "use the state just before `TIME`, such as\n"+pointintime.Syntax, c.momentFlag(&c.before))
	set.BoolVar(&c.history, "history", false, "print the changes of the object or value, newest first, with their users")
	set.BoolVar(&c.all, "all", false, "print all objects, including garbage")
	set.Func("mentions", "print all objects that name a class or function of `MODULE` or its submodules", func(text string) error {
		if c.mentions = strings.TrimSuffix(text, "."); c.mentions == "" || strings.ContainsAny(text, "*/: ") {
			return errors.New("expected the dotted name of a module or class, such as plone.app.discussion")
		}
		return nil
	})
	set.Func("changes", "print the old and new values of what transaction `TID` has changed", func(text string) (err error) {
		if c.changes, err = parseFullTID(text); err != nil {
			return errors.New(`expected a transaction id of 16 hex digits, as "zeoraid log" prints it; for the changes of an object, use -history`)
		}
		return nil
	})
	set.BoolVar(&c.follow, "follow", false, "print the changes of each new transaction, until interrupted")
	set.Func("after", "with -follow: start after `TIME`, such as the tid of the last transaction that was handled", c.momentFlag(&c.after))
	set.StringVar(&c.scratchDir, "scratch-dir", "", "`DIR` with space for the database without blobs, if SOURCE is an archive (default $TMPDIR)")
	c.defineBlobFlag(set)
	set.BoolVar(&c.progress.quiet, "quiet", false, "show no progress")
}

func (c *showCommand) checkFlags(hasPath bool) error {
	var forms []string
	for _, form := range []struct {
		name  string
		given bool
	}{
		{"an OID or PATH", hasPath && !c.history}, {"-history", c.history}, {"-all", c.all},
		{"-mentions", c.mentions != "" && !c.all}, {"-changes", c.changes != 0}, {"-follow", c.follow},
	} {
		if form.given {
			forms = append(forms, form.name)
		}
	}
	switch {
	case len(forms) > 1:
		return fmt.Errorf("%s and %s exclude each other", forms[0], forms[1])
	case c.before.TID != 0 && (c.follow || c.changes != 0):
		return fmt.Errorf("-before and %s exclude each other", forms[0])
	case c.blobFile != "" && (!hasPath || c.history):
		return errors.New("-o requires the OID or PATH of a blob, and excludes -history")
	case c.after.TID != 0 && !c.follow:
		return errors.New("-after requires -follow")
	}
	return nil
}

// run opens the source and prints.
func (c *showCommand) run(ctx context.Context) error {
	if err := c.checkBlobFile(); err != nil {
		return err
	}
	neededThrough := c.before
	if c.changes != 0 {
		neededThrough = location.Moment{TID: c.changes, Named: true}
	}
	needsFullHistory := c.history || c.changes != 0 || c.after.TID != 0
	c.source.ReloadsLarge = true
	s, err := c.source.Read(ctx, archive.Target{At: neededThrough.Last(), FullHistory: needsFullHistory})
	if err != nil {
		return err
	}
	defer s.Close()
	warning, err := c.source.CheckReach(ctx, s, neededThrough)
	if err != nil {
		return err
	}
	c.warning(warning)
	archived, ok := s.(*location.Archived)
	if !ok {
		return c.print(ctx, s)
	}
	dir, remove, err := makeScratchDir(c.scratchDir)
	if err != nil {
		return location.Refuse("specify a writable directory with -scratch-dir", "create a scratch directory: %w", err)
	}
	defer remove()
	indexed, err := archived.Index(ctx, dir, func(bytes int64) {
		c.progress.show(func() string { return "read " + plaintext.Size(bytes) + " of the archive" })
	})
	if err != nil {
		return err
	}
	defer indexed.Close()
	indexed.Follow = c.follow
	if !c.follow {
		remove() // a reader such as head ends the process with SIGPIPE; the open file stays readable
	}
	return c.print(ctx, indexed)
}

// showBallast is untouched memory that makes garbage collections rarer. A scan allocates much and retains little.
const showBallast = 16 << 20

// limitGarbage keeps the garbage of large records from doubling the memory of the process. The limit comes on
// top of what is in use, such as the index of a file.
func limitGarbage() {
	const headroom = 512 << 20
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	debug.SetMemoryLimit(min(debug.SetMemoryLimit(-1), int64(stats.HeapAlloc)+headroom))
}

func (c *showCommand) print(ctx context.Context, s storage.Storage) error {
	if c.ownsProcess {
		limitGarbage()
	}
	c.printer = show.Printer{
		Source:   s,
		Local:    c.source.Kind != location.Server,
		Out:      belowProgress{c.progress},
		Progress: c.showProgress,
		Warn:     c.warning,
	}
	at, err := c.state(ctx, s)
	switch {
	case err != nil:
		return err
	case c.all || c.mentions != "":
		defer runtime.KeepAlive(make([]byte, showBallast))
		return c.printer.All(ctx, at, c.mentions)
	case c.changes != 0:
		return c.printer.Changes(ctx, c.changes)
	case c.follow:
		return c.printFeed(ctx, at)
	case c.blobFile != "":
		return c.writeBlob(ctx, at)
	case c.history:
		return c.printer.History(ctx, at, c.path)
	}
	return c.printer.Object(ctx, at, c.path)
}

// state returns the last transaction of the selected state.
func (c *showCommand) state(ctx context.Context, s storage.Storage) (storage.TID, error) {
	if c.before.TID == 0 {
		return s.LastTID(ctx)
	}
	view, err := past.Open(ctx, s.Name(), s, c.before.Last(), c.now())
	if invalid, ok := errors.AsType[*storage.InvalidError](err); ok {
		return 0, location.Refuse(show.PackedHint, "%s", invalid.Reason)
	}
	if err != nil {
		return 0, err
	}
	return view.LastTID(ctx)
}

func (c *showCommand) printFeed(ctx context.Context, last storage.TID) error {
	c.progress.clear()
	c.progress.quiet = true
	if c.after.TID == 0 {
		c.after = location.Moment{TID: last, Named: true}
	}
	end, err := c.printer.Follow(ctx, c.after)
	if ctx.Err() == nil {
		err = fmt.Errorf("the feed ends after %v: %w", end.TID, err)
		if packed := errtype.Is[*storage.InvalidError](err) && !errtype.Is[*storage.RolledBackError](err); packed {
			return &location.Refusal{Err: err, Hint: show.PackedHint}
		}
		return err
	}
	if end.Named && end.TID != 0 {
		c.printHint(fmt.Sprintf("to resume, use -follow -after %v", end.TID))
	}
	return nil
}

func (c *showCommand) showProgress(done, total int64) {
	c.progress.show(func() string {
		text := "read " + plural(done, "record", "records")
		if total > 0 {
			text += fmt.Sprintf(" (%d%%)", min(100, done*100/total))
		}
		return text
	})
}

func (c *showCommand) warning(message string) {
	c.progress.clear()
	c.warn("zeoraid show", message)
}

// belowProgress writes to standard output. If that is a terminal, it first erases the progress line.
type belowProgress struct{ *progress }

func (w belowProgress) Write(lines []byte) (int, error) {
	if w.drawn && terminalWidth(w.stdout) > 0 {
		w.clear()
	}
	return w.stdout.Write(lines)
}
