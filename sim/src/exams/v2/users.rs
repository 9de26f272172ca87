//! The exam `v2_users`: root, narrow users, guests and impostors manage the users and roles of the v2 API, and use
//! keys. Each answer must be exactly that of a model.
//!
//! Source: etcd 3.4 `etcdserver/api/v2auth/auth.go` and `v2http/client_auth.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::exams::bench::Bench;
use crate::exams::verdict::{Verdict, same};
use crate::exams::wire::{Ask, Examiner};
use crate::world::World;
use crate::world::dice::Dice;

const STEPS: u64 = 110;

const USERS: [&str; 5] = ["ann", "ann", "bob", "bob", "root"];
const ROLES: [&str; 6] = ["r1", "r1", "r2", "r2", "guest", "root"];
const PATTERNS: [&str; 7] = ["/a", "/a*", "/a/*", "/ab", "/b/*", "/*", ""];
const KEYS: [&str; 7] = ["/a", "/ab", "/a/b", "/b", "/b/c", "/", ""];

/// A list of JSON. Go tells `null` from an empty list.
type List = Option<Vec<String>>;

/// The patterns for reading and for writing.
type Rights = [List; 2];

/// The status of an answer, and its JSON.
type Reply = (u16, Value);

#[derive(Clone, PartialEq)]
struct User {
    password: String,
    roles: List,
}

#[derive(Default)]
struct Directory {
    is_enabled: bool,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Rights>,
}

fn refuse(status: u16, text: &str) -> Reply {
    (status, json!({"message": text}))
}

fn about_users(status: u16, text: &str) -> Reply {
    refuse(status, &format!("auth: {text}"))
}

fn all_keys() -> Rights {
    [Some(vec!["/*".to_owned()]), Some(vec!["/*".to_owned()])]
}

fn rights_json([read, write]: &Rights) -> Value {
    json!({"kv": {"read": read, "write": write}})
}

fn is_empty(list: &List) -> bool {
    list.iter().all(Vec::is_empty)
}

impl Directory {
    fn rights(&self, role: &str) -> Option<Rights> {
        if role == "root" { Some(all_keys()) } else { self.roles.get(role).cloned() }
    }

    fn role(&self, name: &str) -> Result<Value, Reply> {
        let rights = self.rights(name).ok_or_else(|| about_users(404, &format!("Role {name} does not exist.")))?;
        Ok(json!({"role": name, "permissions": rights_json(&rights)}))
    }

    /// A user as it is read. The user `root` always has the role `root`.
    fn user(&self, name: &str) -> Result<User, Reply> {
        let user = self.users.get(name).ok_or_else(|| about_users(404, &format!("User {name} does not exist.")))?;
        let mut user = user.clone();
        if name == "root" && !user.roles.iter().flatten().any(|role| role == "root") {
            user.roles.get_or_insert_default().push("root".to_owned());
        }
        Ok(user)
    }

    /// A user with its roles. A deleted role is left out of the list of all users, and is an error otherwise.
    fn show_user(&self, name: &str, is_listed: bool) -> Result<Value, Reply> {
        let roles = self.user(name)?.roles.into_iter().flatten().map(|role| self.role(&role));
        let roles: Vec<_> = roles.filter(|role| role.is_ok() || !is_listed).collect::<Result<_, _>>()?;
        Ok(if roles.is_empty() { json!({"user": name}) } else { json!({"user": name, "roles": roles}) })
    }

    fn put_user(&mut self, name: &str, password: &str, roles: List, change: [List; 2]) -> Result<Reply, Reply> {
        let is_change = !change.iter().all(is_empty);
        if is_change && !is_empty(&roles) {
            return Err(refuse(400, "User JSON contains both roles and grant/revoke"));
        }
        if !is_change && (!is_empty(&roles) || !self.users.contains_key(name)) {
            if password.is_empty() {
                return Err(about_users(400, &format!("Cannot create user {name} with an empty password")));
            }
            if self.users.contains_key(name) {
                return Err(about_users(409, &format!("User {name} already exists.")));
            }
            let status = if is_empty(&roles) { 201 } else { 200 };
            self.users.insert(name.to_owned(), User { password: password.to_owned(), roles });
            return Ok((status, json!({"user": name, "roles": self.user(name)?.roles})));
        }
        let old = self.user(name)?;
        let mut roles: BTreeSet<_> = old.roles.iter().flatten().cloned().collect();
        let [grant, revoke] = change.map(Option::unwrap_or_default);
        if let Some(role) = grant.into_iter().find(|role| !roles.insert(role.clone())) {
            return Err(about_users(409, &format!("Granting duplicate role {role} for user {name}")));
        }
        if let Some(role) = revoke.into_iter().find(|role| !roles.remove(role)) {
            return Err(about_users(409, &format!("Revoking ungranted role {role} for user {name}")));
        }
        let roles = Some(roles.into_iter().collect());
        if password.is_empty() && roles == old.roles {
            return Err(about_users(400, "User not updated. Use grant/revoke/password to update the user."));
        }
        let reply = (200, json!({"user": name, "roles": roles}));
        let password = if password.is_empty() { old.password } else { password.to_owned() };
        self.users.insert(name.to_owned(), User { password, roles });
        Ok(reply)
    }

    fn put_role(&mut self, name: &str, rights: Option<Rights>, change: [Option<Rights>; 2]) -> Result<Reply, Reply> {
        let is_change = !change.iter().flatten().flatten().all(is_empty);
        if is_change && !rights.iter().flatten().all(is_empty) {
            return Err(refuse(400, "Role JSON contains both permissions and grant/revoke"));
        }
        if name == "root" {
            return Err(about_users(403, "Cannot modify role root: is root role."));
        }
        if !is_change {
            if self.roles.contains_key(name) {
                return Err(about_users(409, &format!("Role {name} already exists.")));
            }
            self.roles.insert(name.to_owned(), rights.unwrap_or_default());
            return Ok((201, self.role(name)?));
        }
        self.role(name)?;
        let (old, [grant, revoke]) = (self.roles[name].clone(), change);
        let mut new = Rights::default();
        for (kind, what) in ["read", "write"].into_iter().enumerate() {
            let named =
                |change: &Option<Rights>| change.as_ref().and_then(|change| change[kind].clone()).unwrap_or_default();
            let mut patterns: BTreeSet<_> = old[kind].iter().flatten().cloned().collect();
            if let Some(pattern) = named(&grant).into_iter().find(|pattern| !patterns.insert(pattern.clone())) {
                return Err(about_users(409, &format!("Granting duplicate {what} permission {pattern}")));
            }
            new[kind] = Some(patterns.into_iter().filter(|pattern| !named(&revoke).contains(pattern)).collect());
        }
        if new == old {
            return Err(about_users(400, "Role not updated. Use grant/revoke to update the role."));
        }
        self.roles.insert(name.to_owned(), new);
        Ok((200, self.role(name)?))
    }

    fn switch(&mut self, is_enabled: bool) -> Result<Reply, Reply> {
        if self.is_enabled == is_enabled {
            return Err(about_users(409, if is_enabled { "already enabled" } else { "already disabled" }));
        }
        if !self.users.contains_key("root") {
            return Err(about_users(409, "No root user available, please create one"));
        }
        if is_enabled {
            self.roles.entry("guest".to_owned()).or_insert_with(all_keys);
        }
        self.is_enabled = is_enabled;
        Ok((200, Value::Null))
    }

    /// The roles of the client who shows `login`. `None` if the login is wrong.
    fn roles_of(&self, login: &Login) -> Option<Vec<String>> {
        let Some((name, password)) = login else { return Some(vec!["guest".to_owned()]) };
        self.user(name).ok().filter(|user| user.password == *password).map(|user| user.roles.unwrap_or_default())
    }

    fn is_root(&self, login: &Login) -> bool {
        !self.is_enabled || self.roles_of(login).is_some_and(|roles| roles.contains(&"root".to_owned()))
    }

    fn allows(&self, login: &Login, key: &str, writes: bool, is_recursive: bool) -> bool {
        let fits = |pattern: String| match pattern.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            // As in etcd, a guest's requests never count as recursive.
            None => pattern == key && !key.is_empty() && (!is_recursive || login.is_none()),
        };
        let allows = |role: String| {
            role == "root"
                || self
                    .rights(&role)
                    .and_then(|rights| rights[usize::from(writes)].clone())
                    .into_iter()
                    .flatten()
                    .any(fits)
        };
        !self.is_enabled || self.roles_of(login).into_iter().flatten().any(allows)
    }
}

/// A name and a password.
type Login = Option<(&'static str, String)>;

struct Session {
    dice: Dice,
    examiner: Examiner,
    directory: Directory,
}

pub async fn sit(world: &Arc<World>) -> Verdict {
    let bench = Bench::new(world, 1);
    bench.found().await?;
    let mut session =
        Session { dice: world.dice("session"), examiner: bench.examiner(0), directory: Directory::default() };
    for step in 0..STEPS {
        if step == STEPS / 2 {
            bench.stop(0).await?;
            bench.start(0).await?;
        }
        let is_enabled = session.directory.is_enabled;
        match session.dice.below(100) {
            _ if step == 0 => session.manage("PUT enable", None, |directory| directory.switch(true)).await?,
            _ if step == 1 => session.show("users").await?,
            0..30 if step > 15 && !is_enabled => session.enable().await?,
            0..45 if is_enabled => session.use_key().await?,
            0..60 => session.put_user().await?,
            60..78 => session.put_role().await?,
            _ => session.ask_anything().await?,
        }
    }
    session.enable().await?;
    session.watch_without_the_right().await
}

impl Session {
    fn login_of(&self, name: &'static str) -> Login {
        Some((name, self.directory.users.get(name).map_or("none", |user| &user.password).to_owned()))
    }

    fn draw_login(&mut self, root_percent: u64) -> Login {
        let name = *self.dice.pick(&USERS);
        match self.dice.below(10) {
            _ if self.dice.percent(root_percent) => self.login_of("root"),
            0..3 => None,
            3 => Some((name, "wrong".to_owned())),
            _ => self.login_of(name),
        }
    }

    fn draw_list(&mut self, names: &[&str], percent: u64) -> List {
        let count = *self.dice.pick(&[0, 1, 1, 1, 2]);
        self.dice.percent(percent).then(|| (0..count).map(|_| (*self.dice.pick(names)).to_owned()).collect())
    }

    async fn check(&self, ask: Ask, login: &Login, wanted: Reply) -> Verdict {
        let page =
            self.examiner.page(&login.iter().fold(ask, |ask, (name, password)| ask.basic(name, password))).await?;
        let got = if page.body.is_empty() { Value::Null } else { page.json()? };
        page.has("content-type", "application/json")?;
        same("the answer", (page.status, got), wanted)
    }

    /// Makes a request that needs root. `line` has the method and the path below `/v2/auth/`.
    async fn manage(
        &mut self,
        line: &str,
        body: Option<String>,
        does: impl FnOnce(&mut Directory) -> Result<Reply, Reply>,
    ) -> Verdict {
        let login = self.draw_login(75);
        let wanted = match self.directory.is_root(&login) {
            true => does(&mut self.directory).unwrap_or_else(|refusal| refusal),
            false => refuse(401, "Insufficient credentials"),
        };
        let ask = Ask::new(&line.replacen(' ', " /v2/auth/", 1));
        self.check(body.iter().fold(ask, |ask, body| ask.json(body)), &login, wanted).await
    }

    async fn enable(&mut self) -> Verdict {
        let root = json!({"user": "root", "password": "secret"}).to_string();
        self.manage("PUT users/root", Some(root), |directory| directory.put_user("root", "secret", None, [None, None]))
            .await?;
        self.manage("PUT enable", None, |directory| directory.switch(true)).await
    }

    async fn put_user(&mut self) -> Verdict {
        let name = *self.dice.pick(&USERS);
        let (is_new, roles) =
            (!self.directory.users.contains_key(name), &ROLES[..ROLES.len() - usize::from(self.dice.percent(70))]);
        let password =
            if self.dice.percent(if is_new { 85 } else { 20 }) { *self.dice.pick(&["one", "t:wo"]) } else { "" };
        let own = self.draw_list(roles, if is_new { 60 } else { 10 });
        let change =
            [self.draw_list(roles, if is_new { 10 } else { 60 }), self.draw_list(roles, if is_new { 5 } else { 30 })];
        // Go takes names in any case, and ignores unknown fields.
        let body = json!({"user": name, "Password": password, "roles": own, "grant": change[0], "revoke": change[1], "x": [{"user": 1}]});
        self.manage(&format!("PUT users/{name}"), Some(body.to_string()), |directory| {
            directory.put_user(name, password, own, change)
        })
        .await
    }

    async fn put_role(&mut self) -> Verdict {
        let name = *self.dice.pick(&ROLES);
        let is_new = !self.directory.roles.contains_key(name);
        let mut draw = |percent| {
            let rights = [self.draw_list(&PATTERNS, 80), self.draw_list(&PATTERNS, 80)];
            self.dice.percent(percent).then_some(rights)
        };
        let own = draw(if is_new { 85 } else { 10 });
        let mut change = [draw(if is_new { 10 } else { 60 }), draw(if is_new { 5 } else { 30 })];
        if name == "guest" && self.dice.percent(50) {
            change[1] = Some(all_keys());
        }
        // etcd would keep an empty change in a new role, and show it.
        let change = if change.iter().flatten().flatten().all(is_empty) { [None, None] } else { change };
        let shown = |rights: &Option<Rights>| rights.as_ref().map(rights_json);
        let body =
            json!({"role": name, "permissions": shown(&own), "grant": shown(&change[0]), "revoke": shown(&change[1])});
        self.manage(&format!("PUT roles/{name}"), Some(body.to_string()), |directory| {
            directory.put_role(name, own, change)
        })
        .await
    }

    /// Reads the list `users` or `roles`.
    async fn show(&mut self, list: &str) -> Verdict {
        let show = |directory: &mut Directory| {
            let users: Vec<_> = directory.users.keys().flat_map(|name| directory.show_user(name, true)).collect();
            let roles: BTreeSet<_> = directory.roles.keys().map(String::as_str).chain(["root"]).collect();
            let roles: Vec<_> = roles.into_iter().flat_map(|name| directory.role(name)).collect();
            Ok((
                200,
                json!({list: if list == "users" { Some(users).filter(|users| !users.is_empty()) } else { Some(roles) }}),
            ))
        };
        let slash = if self.dice.percent(30) { "/" } else { "" };
        self.manage(&format!("GET {list}{slash}"), None, show).await
    }

    async fn ask_anything(&mut self) -> Verdict {
        let (user, role) = (*self.dice.pick(&USERS), *self.dice.pick(&ROLES));
        let done = (200, Value::Null);
        match self.dice.below(14) {
            0 => self.show("users").await,
            1 => self.show("roles").await,
            2 | 3 => {
                self.manage(&format!("GET users/{user}"), None, |directory| {
                    Ok((200, directory.show_user(user, false)?))
                })
                .await
            }
            4 => self.manage(&format!("GET roles/{role}"), None, |directory| Ok((200, directory.role(role)?))).await,
            5 => {
                let delete = |directory: &mut Directory| match user == "root" && directory.is_enabled {
                    true => Err(about_users(403, "Cannot delete root user while auth is enabled.")),
                    false => directory
                        .users
                        .remove(user)
                        .map(|_| done)
                        .ok_or(about_users(404, &format!("User {user} does not exist"))),
                };
                self.manage(&format!("DELETE users/{user}"), None, delete).await
            }
            6 => {
                let delete = |directory: &mut Directory| match role == "root" {
                    true => Err(about_users(403, "Cannot modify role root: is root role.")),
                    false => directory
                        .roles
                        .remove(role)
                        .map(|_| done)
                        .ok_or(about_users(404, &format!("Role {role} doesn't exist."))),
                };
                self.manage(&format!("DELETE roles/{role}"), None, delete).await
            }
            7 => self.manage("DELETE enable", None, |directory| directory.switch(false)).await,
            8 => {
                let wanted = (200, json!({"enabled": self.directory.is_enabled}));
                self.check(Ask::new("GET /v2/auth/enable"), &None, wanted).await
            }
            9 => {
                // Anyone may see the members, and only root may change them.
                let login = self.draw_login(30);
                let wanted = match self.directory.is_root(&login) {
                    true => refuse(404, "No such member: x"),
                    false => refuse(401, "Insufficient credentials"),
                };
                same("the status", self.examiner.get("/v2/members").await?.status, 200)?;
                self.check(Ask::new("DELETE /v2/members/x"), &login, wanted).await
            }
            _ => {
                let invalid = "Invalid JSON in request body.";
                let (line, body, error) = *self.dice.pick(&[
                    ("PUT users/x", r#"{"user":"y"}"#, "User JSON name does not match the name in the URL"),
                    ("PUT users/x", "null", "User JSON name does not match the name in the URL"),
                    ("PUT roles/x", r#"{"role":"y"} {"#, "Role JSON name does not match the name in the URL"),
                    ("PUT users/x", r#"{"user":1}"#, invalid),
                    ("PUT users/x", r#"{"user":"x","roles":"r"}"#, invalid),
                    ("PUT users/x", r#"{"user":"x","roles":["r",true]}"#, invalid),
                    ("PUT users/x", "[]", invalid),
                    ("PUT roles/x", r#"{"role":"x","grant":{"kv":[]}}"#, invalid),
                    ("PUT roles/x", "", invalid),
                ]);
                self.manage(line, Some(body.to_owned()), |_| Err(refuse(400, error))).await
            }
        }
    }

    async fn use_key(&mut self) -> Verdict {
        let (login, key, is_recursive) = (self.draw_login(0), *self.dice.pick(&KEYS), self.dice.percent(30));
        let method = *self.dice.pick(&["GET", "GET", "HEAD", "PUT", "POST", "DELETE"]);
        let ask = Ask::new(&format!("{method} /v2/keys{key}?recursive={is_recursive}"));
        if self.directory.allows(&login, key, !["GET", "HEAD"].contains(&method), is_recursive) {
            let page =
                self.examiner.page(&login.iter().fold(ask, |ask, (name, password)| ask.basic(name, password))).await?;
            return same("whether the client is served", [200, 201, 400, 403, 404].contains(&page.status), true);
        }
        let message = "The request requires user authentication";
        let refusal = json!({"errorCode": 110, "message": message, "cause": "Insufficient credentials", "index": 0});
        self.check(ask, &login, (401, if method == "HEAD" { Value::Null } else { refusal })).await
    }

    /// A watcher gets no event after its user, or its role, was deleted.
    async fn watch_without_the_right(&mut self) -> Verdict {
        if !self.directory.is_enabled {
            return Ok(());
        }
        let password = self.directory.users["root"].password.clone();
        let as_root = async |ask: Ask| self.examiner.page(&ask.basic("root", &password)).await;
        as_root(Ask::new("PUT /v2/auth/roles/w").json(r#"{"role":"w","permissions":{"kv":{"read":["/w"]}}}"#)).await?;
        as_root(Ask::new("PUT /v2/auth/users/w").json(r#"{"user":"w","password":"w","roles":["w"]}"#)).await?;
        let mut watcher = self.examiner.send(&Ask::new("GET /v2/keys/w?wait=true&stream=true").basic("w", "w")).await?;
        same("the status", watcher.head().await?.status, 200)?;
        let deleted = *self.dice.pick(&["users", "roles"]);
        for has_right in [true, false] {
            as_root(Ask::new("PUT /v2/keys/w")).await?;
            same("whether the watcher gets the event", watcher.line().await?.is_some(), has_right)?;
            as_root(Ask::new(&format!("DELETE /v2/auth/{deleted}/w"))).await?;
        }
        Ok(())
    }
}
