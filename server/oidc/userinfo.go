package oidc

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/go-jose/go-jose/v4/json"
)

// Many providers give groups and addresses only at their UserInfo endpoint. It is asked only if no rule matches
// the ID token, so a person whom the ID token admits gets the same user with and without it.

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
