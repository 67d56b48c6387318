//! The users and personal access tokens of the replicated state. Indexes find a user by name and a
//! token by hash for logins, and list tokens by expiry for their deletion.
//!
//! Here "token" always means an access token, of which the state keeps only a hash.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::{ErrorCode, Identifier, Permissions};

use crate::options::{ACCESS_GENERATION_KEY, OptionsMap};

/// Id of the root user.
pub const ROOT_USER_ID: u32 = 0;

/// Whether a user may log in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserStatus {
    /// May log in.
    #[default]
    Active,
    /// May not log in, and a node serves none of its sessions and tokens.
    Inactive,
}

impl UserStatus {
    /// Number in replies: 1 active, 2 inactive.
    pub const fn as_u8(self) -> u8 {
        match self {
            Self::Active => 1,
            Self::Inactive => 2,
        }
    }

    /// Parses the number in a request. Returns `None` for an unknown one.
    pub const fn from_u8(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Active),
            2 => Some(Self::Inactive),
            _ => None,
        }
    }
}

/// One user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Id; 0 is root.
    pub id: u32,
    /// Name, unique.
    pub username: String,
    /// The hash of the password, with its algorithm and salt, in the Password Hashing Competition
    /// (PHC) string format.
    pub password_hash: String,
    /// Whether the user may log in.
    pub status: UserStatus,
    /// Timestamp of the creating prepare, microseconds; 1 for root.
    pub created_at: u64,
    /// The user's permissions. `None` allows nothing.
    pub permissions: Option<Permissions>,
    /// The keys and values that were given as options for the user.
    pub options: OptionsMap,
}

impl User {
    /// Returns when all of the user's access was last ended, in microseconds since the Unix epoch,
    /// or 0. The value rises with each such request.
    pub fn access_generation(&self) -> u64 {
        let stored = self.options.entries().get(ACCESS_GENERATION_KEY);
        let bytes = stored.and_then(|it| it.value.as_slice().try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    }
}

/// One personal access token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// Hash of the token, 64 hexadecimal digits.
    pub hash: String,
    /// The time from which the token is invalid, in microseconds since the Unix epoch. `None` means
    /// never.
    pub expiry: Option<u64>,
}

/// All users with their names, tokens and indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    pub(super) by_id: BTreeMap<u32, User>,
    pub(super) names: BTreeMap<String, u32>,
    /// Tokens by owner and name. An owner need not exist, because a session outlives its user.
    tokens: BTreeMap<u32, BTreeMap<String, Token>>,
    /// The hash, owner and name of every token. Two tokens should never have the same hash, but if
    /// they do, the index must not depend on their order of insertion.
    token_hashes: BTreeSet<(String, u32, String)>,
    /// Tokens that expire, in the order in which they do.
    token_expiries: BTreeSet<(u64, u32, String)>,
}

impl Users {
    pub(super) fn with_root(username: &str, password_hash: &str) -> Self {
        let mut users = Self::default();
        users.insert(User {
            id: ROOT_USER_ID,
            username: username.to_owned(),
            password_hash: password_hash.to_owned(),
            status: UserStatus::Active,
            created_at: 1,
            permissions: Some(Permissions::all()),
            options: OptionsMap::default(),
        });
        users
    }

    /// Users by id, ascending.
    pub fn by_id(&self) -> &BTreeMap<u32, User> {
        &self.by_id
    }

    /// The user an identifier names.
    pub fn user(&self, identifier: &Identifier<'_>) -> Option<&User> {
        self.by_id.get(&self.user_id(identifier)?)
    }

    /// The user with this name.
    pub fn by_name(&self, username: &str) -> Option<&User> {
        self.by_id.get(self.names.get(username)?)
    }

    /// Returns the permissions of a user, or `None` if the user is missing or has none.
    pub fn permissions(&self, user_id: u32) -> Option<&Permissions> {
        self.by_id.get(&user_id)?.permissions.as_ref()
    }

    /// Tokens of a user by name, ascending.
    pub fn tokens_of(&self, user_id: u32) -> impl Iterator<Item = (&str, &Token)> {
        self.tokens
            .get(&user_id)
            .into_iter()
            .flatten()
            .map(|(name, token)| (name.as_str(), token))
    }

    /// Number of tokens of a user, expired ones included.
    pub fn token_count(&self, user_id: u32) -> usize {
        self.tokens.get(&user_id).map_or(0, BTreeMap::len)
    }

    /// The token with this hash and the id of its owner.
    pub fn token_by_hash(&self, hash: &str) -> Option<(u32, &Token)> {
        let first = (hash.to_owned(), 0, String::new());
        let (found, owner, name) = self.token_hashes.range(first..).next()?;
        if found != hash {
            return None;
        }
        self.token(*owner, name).map(|token| (*owner, token))
    }

    /// Tokens with an expiry at or before `now`: owner and name, at most `limit`, ordered by
    /// expiry, owner and name.
    pub fn expired_tokens(&self, now: u64, limit: usize) -> Vec<(u32, String)> {
        self.token_expiries
            .iter()
            .take_while(|(expiry, _, _)| *expiry <= now)
            .take(limit)
            .map(|(_, owner, name)| (*owner, name.clone()))
            .collect()
    }

    /// All tokens, by owner and then by name.
    pub(crate) fn tokens(&self) -> &BTreeMap<u32, BTreeMap<String, Token>> {
        &self.tokens
    }

    pub(super) fn user_id(&self, identifier: &Identifier<'_>) -> Option<u32> {
        match identifier {
            Identifier::Numeric(id) => self.by_id.contains_key(id).then_some(*id),
            Identifier::Named(name) => self.names.get(name.as_str()).copied(),
        }
    }

    pub(super) fn user_mut(&mut self, identifier: &Identifier<'_>) -> Result<&mut User, ErrorCode> {
        let user = self
            .user_id(identifier)
            .and_then(|id| self.by_id.get_mut(&id));
        user.ok_or(ErrorCode::ResourceNotFound)
    }

    /// Adds a user, whose id and name must be free.
    pub(crate) fn insert(&mut self, user: User) {
        self.names.insert(user.username.clone(), user.id);
        self.by_id.insert(user.id, user);
    }

    /// Whether the user has a list of tokens, even an empty one. The op that deletes a token can
    /// have different results for an empty list and a missing one.
    pub(crate) fn has_token_list(&self, user_id: u32) -> bool {
        self.tokens.contains_key(&user_id)
    }

    pub(crate) fn token(&self, user_id: u32, name: &str) -> Option<&Token> {
        self.tokens.get(&user_id)?.get(name)
    }

    /// Adds a token, whose name must be free among those of its owner.
    pub(crate) fn insert_token(&mut self, user_id: u32, name: &str, token: Token) {
        if let Some(expiry) = token.expiry {
            self.token_expiries
                .insert((expiry, user_id, name.to_owned()));
        }
        self.token_hashes
            .insert((token.hash.clone(), user_id, name.to_owned()));
        self.tokens
            .entry(user_id)
            .or_default()
            .insert(name.to_owned(), token);
    }

    /// Removes a token. Returns false if the user has none of that name.
    pub(super) fn remove_token(&mut self, user_id: u32, name: &str) -> bool {
        let Some(tokens) = self.tokens.get_mut(&user_id) else {
            return false;
        };
        let Some(token) = tokens.remove(name) else {
            return false;
        };
        self.drop_indexes(user_id, name, &token);
        true
    }

    /// Gives a user an empty list of tokens.
    pub(crate) fn reset_tokens(&mut self, user_id: u32) {
        self.drop_tokens(user_id);
        self.tokens.insert(user_id, BTreeMap::new());
    }

    /// Removes all tokens of a user, and the list itself.
    pub(super) fn drop_tokens(&mut self, user_id: u32) {
        for (name, token) in self.tokens.remove(&user_id).unwrap_or_default() {
            self.drop_indexes(user_id, &name, &token);
        }
    }

    fn drop_indexes(&mut self, user_id: u32, name: &str, token: &Token) {
        if let Some(expiry) = token.expiry {
            self.token_expiries
                .remove(&(expiry, user_id, name.to_owned()));
        }
        self.token_hashes
            .remove(&(token.hash.clone(), user_id, name.to_owned()));
    }

    /// Checks the indexes.
    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.names.len(),
            self.by_id.len(),
            "every user has its own name"
        );
        for (id, user) in &self.by_id {
            assert_eq!(*id, user.id, "a user is kept under its id");
            assert_eq!(
                self.names.get(&user.username),
                Some(id),
                "a name leads to its user"
            );
        }
        let count = self.tokens.values().map(BTreeMap::len).sum::<usize>();
        assert_eq!(self.token_hashes.len(), count, "tokens are indexed");
        let expiring = self
            .tokens
            .values()
            .flatten()
            .filter(|(_, t)| t.expiry.is_some());
        assert_eq!(
            self.token_expiries.len(),
            expiring.count(),
            "expiring tokens are indexed"
        );
    }
}
