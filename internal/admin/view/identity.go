package view

import "github.com/ferrymq/ferrymq/client"

// Identity is the JSON of who a client is.
type Identity struct {
	User         string  `json:"user"`
	Login        string  `json:"login,omitempty"` // none, token, certificate or oidc
	Person       string  `json:"person,omitempty"`
	Subject      string  `json:"subject,omitempty"`
	Issuer       string  `json:"issuer,omitempty"`
	TokenID      string  `json:"token_id,omitempty"`
	TokenExpires string  `json:"token_expires,omitempty"` // RFC 3339
	WithoutUsers bool    `json:"without_users"`
	Rights       *Rights `json:"rights,omitempty"`
	Node         string  `json:"node"`
}

// Rights is the JSON of the rights and limits of a user.
type Rights struct {
	Admin       bool     `json:"admin"`
	Publish     []string `json:"publish"`
	Consume     []string `json:"consume"`
	Manage      []string `json:"manage"`
	Look        []string `json:"look"`
	PublishRate int      `json:"publish_rate"`
	Connections int      `json:"connections"`
}

// IdentityOf converts an identity.
func IdentityOf(i client.Identity) Identity {
	v := Identity{User: i.User, Login: string(i.Login), TokenID: i.TokenID, TokenExpires: Time(i.TokenExpires), WithoutUsers: i.WithoutUsers, Node: i.Node}
	v.Person, v.Subject, v.Issuer = i.Person, i.Subject, i.Issuer
	if u := i.Rights; u != nil {
		list := func(patterns []string) []string { return append([]string{}, patterns...) }
		v.Rights = &Rights{u.Admin, list(u.Publish), list(u.Consume), list(u.Manage), list(u.Look), u.PublishRate, u.Connections}
	}
	return v
}
