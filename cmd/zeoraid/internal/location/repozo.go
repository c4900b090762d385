package location

import (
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

// repozoDate is the form in which repozo names its files.
const repozoDate = "2006-01-02-15-04-05"

// explainBackupFile replaces err if it calls a file damaged that is merely compressed, or part of a backup of repozo.
func explainBackupFile(path string, err error) error {
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); !ok || corrupt.Offset != 0 {
		return err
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
	case !isGzip(path):
		return err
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

func isGzip(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var magic [3]byte
	_, err = io.ReadFull(f, magic[:])
	return err == nil && string(magic[:]) == "\x1f\x8b\x08"
}
