// SPDX-License-Identifier: Apache-2.0
//! Reading a policy. Whatever could not be judged later is refused here, with its place.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use larder_core::{Error, Result};
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};

use super::{Condition, Pattern, Policy, ROLE, Statement, Test};

/// Bytes of a policy at most; IAM takes 10 KiB, a bucket 20.
const LENGTH_MAX: usize = 64 << 10;
const CONDITIONS: &str = "use StringEquals, StringLike, StringNotEquals or StringNotLike on \
    s3:prefix or s3:delimiter, and IpAddress or NotIpAddress on aws:SourceIp";

/// JSON in which no field stands twice: the second `Statement` would silently replace the first.
enum Json {
    Text(String),
    List(Vec<Json>),
    Fields(Vec<(String, Json)>),
}

/// A part of the document, and where it lies.
struct At<'a> {
    json: &'a Json,
    place: String,
}

impl Policy {
    /// Reads the policy of the key `user`. The names of its statements begin with `label`.
    ///
    /// # Errors
    /// `Invalid`, one sentence that names the place.
    pub fn parse(text: &str, user: &str, label: &str) -> Result<Self> {
        if text.len() > LENGTH_MAX {
            return Err(Error::invalid("the policy is longer than 64 KiB; shorten it with `*`"));
        }
        let json = serde_json::from_str(text.trim_start_matches('\u{feff}'));
        let json = json.map_err(|error| Error::invalid(format!("policy: {error}")))?;
        let root = At { json: &json, place: "policy".to_owned() };
        root.only(&["Version", "Id", "Statement"])?;
        if let Ok(version) = root.field("Version")
            && !matches!(version.text()?, "2012-10-17" | "2008-10-17")
        {
            return Err(version.wrong("write \"2012-10-17\""));
        }
        let statements = root.field("Statement")?.items().into_iter().zip(1..);
        statements
            .map(|(at, number)| at.statement(user, label, number))
            .collect::<Result<_>>()
            .map(Self)
    }
}

impl<'a> At<'a> {
    fn statement(&self, user: &str, label: &str, number: usize) -> Result<Statement> {
        self.only(&["Sid", "Effect", "Action", "Resource", "Condition"])?;
        let effect = self.field("Effect")?;
        let allows = match effect.text()? {
            "Allow" => true,
            "Deny" => false,
            _ => return Err(effect.wrong("write \"Allow\" or \"Deny\"")),
        };
        let name = match self.field("Sid").map_or(Ok(""), |sid| sid.text())? {
            "" => format!("{label}/{number}"),
            sid => format!("{label}/{sid}"),
        };
        let mut conditions = Vec::new();
        for (operator, keys) in self.field("Condition").map_or(Ok(Vec::new()), |it| it.fields())? {
            for (key, values) in keys.fields()? {
                conditions.push(values.condition(operator, key, user)?);
            }
        }
        let resources = self.field("Resource")?.each(|text| resource(text, user))?;
        let resources = resources.into_iter().flatten().collect();
        let role = |text: &str| Ok(resource(text, user)?.filter(|_| !text.contains(":s3:")));
        let roles = self.field("Resource")?.each(role)?.into_iter().flatten().collect();
        let actions = self.field("Action")?.each(action)?;
        Ok(Statement { name: name.into(), allows, actions, resources, roles, conditions })
    }

    fn condition(&self, operator: &str, key: &str, user: &str) -> Result<Condition> {
        let is_text =
            matches!(operator, "StringEquals" | "StringNotEquals" | "StringLike" | "StringNotLike");
        let patterns = || self.each(|text| Pattern::parse(text, user, operator.ends_with("Like")));
        let test = match key.to_ascii_lowercase().as_str() {
            "s3:prefix" if is_text => Test::Prefix(patterns()?),
            "s3:delimiter" if is_text => Test::Delimiter(patterns()?),
            "aws:sourceip" if matches!(operator, "IpAddress" | "NotIpAddress") => {
                Test::Address(self.each(network)?)
            }
            _ => return Err(self.wrong(&format!("Larder can't judge this; {CONDITIONS}"))),
        };
        Ok(Condition { is_negated: operator.contains("Not"), test })
    }

    fn wrong(&self, advice: &str) -> Error {
        Error::invalid(format!("{}: {advice}", self.place))
    }

    fn fields(&self) -> Result<Vec<(&'a str, Self)>> {
        let Json::Fields(fields) = self.json else { return Err(self.wrong("write an object")) };
        let at = |name: &str, json| Self {
            json,
            place: format!("{}.{}", self.place, name.escape_debug()),
        };
        Ok(fields.iter().map(|(name, json)| (name.as_str(), at(name, json))).collect())
    }

    fn only(&self, known: &[&str]) -> Result<()> {
        match self.fields()?.iter().find(|(name, _)| !known.contains(name)) {
            Some((_, at)) => {
                Err(at.wrong(&format!("Larder can't judge this; use only {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    fn field(&self, wanted: &str) -> Result<Self> {
        let found = self.fields()?.into_iter().find(|(name, _)| *name == wanted);
        found.map(|(_, at)| at).ok_or_else(|| self.wrong(&format!("add \"{wanted}\"")))
    }

    fn text(&self) -> Result<&'a str> {
        if let Json::Text(text) = self.json { Ok(text) } else { Err(self.wrong("write a text")) }
    }

    /// One thing stands for a list of it.
    fn items(&self) -> Vec<Self> {
        let Json::List(items) = self.json else {
            return vec![Self { json: self.json, place: self.place.clone() }];
        };
        items
            .iter()
            .enumerate()
            .map(|(at, json)| Self { json, place: format!("{}[{at}]", self.place) })
            .collect()
    }

    fn each<T>(&self, read: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.wrong("name at least one"));
        }
        items.iter().map(|at| read(at.text()?).map_err(|advice| at.wrong(&advice))).collect()
    }
}

/// Unknown ones match nothing: catalogs send what their users can't change.
fn action(text: &str) -> Result<Pattern, String> {
    if text != "*" && (!text.contains(':') || text.contains(char::is_whitespace)) {
        return Err("write an action such as s3:GetObject".to_owned());
    }
    Pattern::parse(&text.to_ascii_lowercase(), "", true)
}

/// `None` for those of other services.
fn resource(text: &str, user: &str) -> Result<Option<Pattern>, String> {
    let name = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["*"] => "*".to_owned(),
        ["arn", _, "s3" | "*", "" | "*", "" | "*", name]
            if !name.is_empty() && !name.starts_with(['/', ':']) =>
        {
            // A snapshot, as people write it.
            let (mount, key) = name.split_at(name.find('/').unwrap_or(name.len()));
            mount.replacen('@', "--", 1) + key
        }
        ["arn", _, "iam", _, _, name] => {
            format!("{ROLE}{}", name.strip_prefix("role/").unwrap_or(name))
        }
        ["arn", _, service, _, _, _] if !service.eq_ignore_ascii_case("s3") => return Ok(None),
        _ => return Err("write arn:aws:s3:::MOUNT or arn:aws:s3:::MOUNT/KEY".to_owned()),
    };
    Pattern::parse(&name, user, true).map(Some)
}

fn network(text: &str) -> Result<IpNet, String> {
    let one = text.parse::<IpAddr>().map(IpNet::from);
    one.or_else(|_| text.parse()).map_err(|_| "write a network such as 10.0.0.0/8".to_owned())
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a list or an object")
    }

    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(Json::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Json, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(items)).map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let mut fields: Vec<(String, Json)> = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if fields.iter().any(|(known, _)| *known == name) {
                return Err(de::Error::custom(format!("{name:?} stands twice; join the two")));
            }
            fields.push((name, map.next_value()?));
        }
        Ok(Json::Fields(fields))
    }
}
