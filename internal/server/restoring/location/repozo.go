package location

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// repozoDate is the form in which repozo names its files.
	repozoDate = "2006-01-02-15-04-05"
	gzipMagic  = "\x1f\x8b\x08"
)

// explainBackupFile replaces err if it calls a file damaged that is merely compressed, or part of a backup of repozo.
func explainBackupFile(path string, err error) error {
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); !ok || corrupt.Offset != 0 {
		return err
	}
	return cmp.Or(RefuseBackupFile(path), err)
}

// RefuseBackupFile returns a [*Refusal] if the regular file at path is compressed, or is a part of a backup of repozo
// that is no Data.fs. It returns nil for any other file, also for a damaged or unreadable one.
func RefuseBackupFile(path string) error {
	start := readStart(path)
	if start == "" || strings.HasPrefix(start, "FS") { // a Data.fs, whatever its name
		return nil
	}
	extension := filepath.Ext(path)
	date := strings.TrimSuffix(filepath.Base(path), extension)
	_, dateErr := time.Parse(repozoDate, date)
	isDated := dateErr == nil
	if !isDated { // repozo ignores the file, and without a date it would restore the latest backup
		date = "DATE"
	}
	output := unusedOutput()
	restore := "restore the backup to a new file, and use that: " +
		cmdline.Other("repozo", "-R", "-r", cmdline.Path(filepath.Dir(path)), "-D", date, "-o", output)
	if !isDated {
		restore = "give the file its original name, DATE" + extension + ", then " + restore
	}
	switch {
	case isDated && (extension == ".dat" || extension == ".index"):
		return Refuse(restore, "%s describes a backup of repozo, and is not a Data.fs", path)
	case extension == ".deltafs" || extension == ".deltafsz":
		return Refuse(restore, "%s is an incremental backup of repozo, not a Data.fs", path)
	case start != gzipMagic:
		return nil
	case extension == ".fsz":
		if !isDated { // a full backup needs no other file
			restore = "decompress it to a new file, and use that: " + cmdline.Other("gzip", "-dc", cmdline.Path(path)) + " > " + output
		}
		return Refuse(restore, "%s is a compressed backup of repozo, not a Data.fs", path)
	}
	return Refuse("decompress it first", "%s is a gzip file, not a Data.fs", path)
}

// unusedOutput returns a name that the working directory lacks, because repozo and the shell replace an existing file.
func unusedOutput() string {
	name := "restored.fs"
	for n := 2; ; n++ {
		if _, err := os.Lstat(name); err != nil {
			return name
		}
		name = fmt.Sprintf("restored-%d.fs", n)
	}
}

// readStart returns as many bytes of a file as gzipMagic has, or those that can be read.
func readStart(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	var start [len(gzipMagic)]byte
	n, _ := io.ReadFull(f, start[:])
	return string(start[:n])
}
