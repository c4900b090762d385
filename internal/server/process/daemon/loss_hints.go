package daemon

// The advice that accompanies a refused start.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

const copyHint = "A copy of a server must not have its <backup> section"

func refuse(reason string, hints ...string) error {
	return &cluster.LossError{Reason: "the start is refused: " + reason, Hints: hints}
}

// forcibleError is a refusal of the loss check, one of whose hints offers to give up commits.
type forcibleError struct {
	error
	opening.LossOffer
}

func (e *forcibleError) Unwrap() error { return e.error }

func when(tid storage.TID) string {
	return fmt.Sprintf("%v (%s)", tid, tid.Time().UTC().Format("2006-01-02 15:04:05 UTC"))
}

// forceFlag returns the flag that forces the named backend. It keeps what the operator has named for other
// mirrors, which would otherwise be refused next.
func (c *lossCheck) forceFlag(inv *inventory, backend string) string {
	var names []string
	for _, other := range c.all {
		if other == inv {
			names = append(names, plaintext.Typed(config.MemberName(inv.name, backend)))
			continue
		}
		for _, name := range other.local.Force {
			if !slices.Contains(c.unqualified, name) {
				names = append(names, plaintext.Typed(config.MemberName(other.name, name)))
			}
		}
	}
	return "-force " + strings.Join(names, ",")
}

// restoreHint explains how to restore b.
func (c *lossCheck) restoreHint(inv *inventory, b *backup) string {
	var flags []string
	if inv.newest((*replica).hasData) != nil { // the newest history may be another
		flags = []string{"-from", config.MemberName(inv.name, b.section)}
	}
	return "To preview a restore of the backup" + onThisHost(c.cfg) + ", run: " + restore.Command(c.cfg, flags...)
}

// onThisHost says where a command must run, because the status of every host shows the leader's refusal.
func onThisHost(cfg *config.Config) string {
	if cfg.Cluster == nil {
		return ""
	}
	return " on host " + cfg.Cluster.Self
}

func (c *lossCheck) backupHint(inv *inventory, b *backup) string {
	return fmt.Sprintf("Backup %s reaches %s. %s", b.section, when(b.last), c.restoreHint(inv, b))
}

// restorableRefusal returns the mirror's refusal in err if a restore may be the remedy, or nil. Files that another
// server has open are not lost, but an offer to force the start always needs its alternative.
func restorableRefusal(err error) *raidstorage.StartError {
	refusal, ok := errors.AsType[*raidstorage.StartError](err)
	if !ok || errtype.Is[*filestorage.LockedError](refusal) && !refusal.Forcible {
		return nil
	}
	return refusal
}

// offerBackups adds to a mirror's refusal how far its archives reach. The refusal suggests a stale backend,
// and the mirror does not know that an archive may have more.
func (d *daemon) offerBackups(ctx context.Context, env startEnv, err error) error {
	refusals := make(map[string]*raidstorage.StartError)
	for _, failure := range running.Failures(err) {
		if refusal := restorableRefusal(failure); refusal != nil {
			refusals[failure.Name] = refusal
		}
	}
	if len(refusals) == 0 {
		return err
	}
	all, failed := d.takeInventory(env)
	if failed != nil {
		return err
	}
	c := &lossCheck{startEnv: env, all: all, unqualified: d.UnqualifiedForce}
	refused := slices.DeleteFunc(slices.Clone(all), func(inv *inventory) bool { return refusals[inv.name] == nil })
	var group sync.WaitGroup
	for _, inv := range refused {
		group.Go(func() { inv.openArchives(ctx, archiveContactTimeout) })
	}
	group.Wait()
	onlyBackends := func(inv *inventory) bool { return len(inv.archives) == 0 && refusals[inv.name].Forcible }
	if env.cfg.Path != "" && slices.ContainsFunc(refused, onlyBackends) {
		err = fmt.Errorf("%w\n%s", err, recoveryHint(env))
	}
	for _, inv := range refused {
		for _, b := range inv.archives {
			hint := c.backupHint(inv, b)
			if len(refused) > 1 {
				hint = "storage " + inv.name + ": " + hint
			}
			err = fmt.Errorf("%w\n%s", err, hint)
		}
	}
	return err
}
