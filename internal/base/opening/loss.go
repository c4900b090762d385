package opening

import "errors"

// LossOffer is embedded in a refusal whose message offers to give up data. It adds no exported name.
type LossOffer struct{ text string }

// OfferLoss returns the offer that has the given text.
func OfferLoss(text string) LossOffer { return LossOffer{text} }

func (o LossOffer) offeredLoss() string { return o.text } //lint:ignore U1000 the errors of other packages embed it

// OfferedLoss returns the part of the message of err that offers to give up data, or "".
func OfferedLoss(err error) string {
	type offering interface {
		error
		offeredLoss() string
	}
	if refusal, ok := errors.AsType[offering](err); ok {
		return refusal.offeredLoss()
	}
	return ""
}
