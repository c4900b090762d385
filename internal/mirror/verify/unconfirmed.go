package verify

import "slices"

const detailUnconfirmed = "copies that no second read has confirmed cannot overrule their source"

// restsOnUnconfirmed reports whether the winners of a vote need unconfirmed copies to outnumber the losers. Such copies
// may all stem from one wrong read of a loser (rule V19).
func restsOnUnconfirmed[T any](v *verification, votes []T, outcome func(T) (_ Replica, wins bool)) bool {
	unconfirmed := v.mirror.Membership().Unconfirmed
	lead, anyUnconfirmed, anyLoser := 0, false, false
	for _, b := range votes {
		replica, wins := outcome(b)
		switch anyLoser = anyLoser || !wins; {
		case slices.Contains(unconfirmed, replica.Name()):
			anyUnconfirmed = anyUnconfirmed || wins
		case wins:
			lead++
		default:
			lead--
		}
	}
	return anyLoser && anyUnconfirmed && lead <= 0
}
