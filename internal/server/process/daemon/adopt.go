package daemon

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
)

const (
	// adoptTimeout bounds the wait for the leader lock. A host that acquires the lock before the
	// records are in etcd cannot start, and soon releases it.
	adoptTimeout       = time.Minute
	acquireRetryPeriod = 200 * time.Millisecond
)

// adoptRecords moves the membership records of a formerly standalone server into the cluster, if
// Adopt is set. Otherwise such a host refuses to start, because the other hosts would begin without
// its records.
func (d *daemon) adoptRecords(ctx context.Context, election cluster.Election, self string) error {
	standalone := running.Alone(d.Started)
	switch {
	case len(standalone) == 0 && d.Adopt:
		return running.WasAdopted(d.Started)
	case len(standalone) == 0:
		return migrate.CheckUnadopted(d.Started.Migrating())
	case !d.Adopt:
		return &running.RecordHereError{Mirror: standalone[0].Name, Dir: standalone[0].Kind.(*config.Mirror).StateDir}
	}
	unbounded := ctx
	ctx, cancel := context.WithTimeout(ctx, adoptTimeout)
	defer cancel()
	term, err := acquireLeaderLock(ctx, election, cluster.Host{
		Name:         self,
		Config:       d.Started.Digest(),
		SortedConfig: sortedDigest(d.Started),
	})
	if err != nil {
		if warner, ok := election.(cluster.Warner); ok {
			if cause, _ := warner.Warning(unbounded); cause.Text != "" {
				err = fmt.Errorf("%w; %s", err, cause.Text)
			}
		}
		return fmt.Errorf("-adopt: %w", err)
	}
	var errs []error
	for _, v := range standalone {
		if err := running.Adopt(ctx, d.Started, v.Name, term.Register(v.Name), d.logger.With("storage", v.Name)); err != nil {
			errs = append(errs, fmt.Errorf("-adopt: mirror %s: %w", v.Name, err))
			continue
		}
		d.logger.Info("cluster adopted the membership record of this server", "storage", v.Name)
	}
	return errors.Join(append(errs, term.Resign(ctx))...)
}

// acquireLeaderLock retries until the lock is free and etcd, which may be starting too, responds.
func acquireLeaderLock(ctx context.Context, election cluster.Election, host cluster.Host) (cluster.Term, error) {
	retry := time.NewTicker(acquireRetryPeriod)
	defer retry.Stop()
	for {
		term, err := election.Take(ctx, host, cluster.AnyTerm)
		if err == nil {
			return term, nil
		}
		if taken, ok := errors.AsType[*cluster.TakenError](err); ok {
			err = fmt.Errorf("%w; stop the leader and start this host first", taken)
		}
		select {
		case <-retry.C:
		case <-ctx.Done():
			return nil, err
		}
	}
}
