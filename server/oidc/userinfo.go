package oidc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/go-jose/go-jose/v4/json"

	"github.com/ferrymq/ferrymq/transport/access"
)

// Many providers give groups and addresses only at their UserInfo endpoint. It is asked only if the ID token
// does not decide the user, so that its failure stops no other sign-in.

// admitPerson returns the principal of a verified ID token, with the claims of UserInfo if they can change the user.
func (f *CodeFlow) admitPerson(ctx context.Context, g grant) (none access.Principal, _ error) {
	i, c := f.issuer, g.id.all
	lacksClaim := func(r Rule) bool {
		return c.find(r.Claim) == nil || (r.Claim == "email" && c["email_verified"] == nil && r.doubt(c) != "")
	}
	if user, passed := i.userFor(c); user == "" || slices.ContainsFunc(passed, lacksClaim) {
		switch err := i.addUserInfo(ctx, g); {
		case err != nil && user != "":
			return none, unavailable(fmt.Errorf("a rule of --oidc-user needs its UserInfo endpoint, which has failed: %.200v", err))
		case err != nil: // nothing was added, so still no rule matches
			_, unmatched := i.admit(g.id, &f.unnamed)
			return none, fmt.Errorf("%w, and the provider's UserInfo endpoint has failed: %.200v", unmatched, err)
		}
	}
	_, passed := i.userFor(c)
	for _, r := range passed {
		if c.find(r.Claim) == nil && slices.Contains(g.declined, r.Claim) {
			return none, fmt.Errorf("a rule of --oidc-user needs the scope %s, which was not granted: sign in again, and allow it", r.Claim)
		}
	}
	return i.admit(g.id, &f.unnamed)
}

// addUserInfo adds the missing claims to a verified ID token.
func (i *issuer) addUserInfo(ctx context.Context, g grant) error {
	var missing []string
	for _, name := range i.claimNames() {
		if g.id.all.find(name) == nil {
			missing = append(missing, name)
		}
	}
	if g.userInfo == "" || missing == nil {
		return nil
	}
	info, err := i.getUserInfo(ctx, g)
	if err != nil {
		return err
	}
	if info["sub"] != g.id.Subject {
		return errors.New("its answer has another subject (sub) than the ID token")
	}
	if elsewhere := info.elsewhere(); elsewhere != nil {
		maps.Copy(elsewhere, g.id.all.elsewhere())
		g.id.all[claimsElsewhere] = elsewhere
	}
	for _, name := range missing {
		switch {
		case name != "email" && name != "email_verified":
			g.id.all[name] = info.find(name)
		case info["email"] != nil: // one source must not vouch for the address of the other
			g.id.all["email"], g.id.all["email_verified"] = info["email"], info["email_verified"]
		}
	}
	return nil
}

func (i *issuer) getUserInfo(ctx context.Context, g grant) (info claims, _ error) {
	if err := checkNextURL(i.Issuer, g.userInfo); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, g.userInfo, nil)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+g.accessToken.Reveal())
	r.Header.Set("Accept", "application/json")
	answer, err := i.clientForSecrets().Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = answer.Body.Close() }() // only read
	if answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("it answers %d", answer.StatusCode)
	}
	data, err := readText(answer.Body)
	if err == nil && json.Unmarshal(data, &info) != nil {
		err = errors.New("its answer is no JSON object: let the provider neither sign nor encrypt it")
	}
	return info, err
}
