package archive

// The advice for a refused source. An adoption is advised only if it hides no archived transaction,
// or if the operator must choose between a server and its successor.

import (
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	// adoptCommand is completed by the layer that knows how the archive is opened.
	adoptCommand = "zeoraid backup adopt"

	copyHint      = "remove the <backup> section from this copy, or give it a new archive"
	unrelatedHint = "if this should be the archived database, restore it from the archive; a new database needs a new archive"
	lostOwnerHint = "a copy of a server must not have its <backup> section; if the owner is lost for good and this server replaces it, or if you have renamed the mirror, run: " + adoptCommand
	replacedHint  = "to keep the other server, stop this one; to keep this one, stop the other, " +
		"and either restore its commits from the archive, or give them up with: " + adoptCommand
)

func behindHint(last storage.TID) string {
	return fmt.Sprintf("this database lacks the archive's last transaction, %s: restore the archive if you need it; otherwise %s", when(last), copyHint)
}
