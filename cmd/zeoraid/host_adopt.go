package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
)

// adoptTime is how long the seat of the cluster is waited for: whoever leads before the records are there
// gives it up soon, as it cannot start.
const (
	adoptTime = time.Minute
	takeAgain = 200 * time.Millisecond
)

// adoptRecords moves the records of the mirrors that this server has served alone into the cluster, if that is
// asked for. Without it the host does not take part: the others would begin without them.
func (p program) adoptRecords(ctx context.Context, seat cluster.Seat, self string) error {
	alone := p.cfg.Alone()
	switch {
	case len(alone) == 0 && p.adopt:
		return p.cfg.WasAdopted()
	case len(alone) == 0:
		return nil
	}
	if !p.adopt {
		return &config.RecordHereError{Mirror: alone[0].Name, Dir: alone[0].Kind.(*config.Mirror).StateDir}
	}
	ctx, cancel := context.WithTimeout(ctx, adoptTime)
	defer cancel()
	term, err := takeSeat(ctx, seat, cluster.Host{Name: self, Config: p.cfg.Digest()})
	if err != nil {
		return fmt.Errorf("-adopt: %w", err)
	}
	var errs []error
	for _, v := range alone {
		if err := p.cfg.Adopt(ctx, v.Name, term.Register(v.Name), p.logger.With("storage", v.Name)); err != nil {
			errs = append(errs, fmt.Errorf("-adopt: mirror %s: %w", v.Name, err))
			continue
		}
		p.logger.Info("cluster adopted the membership record of this server", "storage", v.Name)
	}
	return errors.Join(append(errs, term.Resign(ctx))...)
}

// takeSeat waits until nobody leads, and until the seat can be asked: etcd may be starting, too.
func takeSeat(ctx context.Context, seat cluster.Seat, host cluster.Host) (cluster.Term, error) {
	again := time.NewTicker(takeAgain)
	defer again.Stop()
	for {
		term, err := seat.Take(ctx, host, cluster.AnyTerm)
		if err == nil {
			return term, nil
		}
		if taken, ok := errors.AsType[*cluster.TakenError](err); ok {
			err = fmt.Errorf("%w; stop the leader and start this host first", taken)
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return nil, err
		}
	}
}
