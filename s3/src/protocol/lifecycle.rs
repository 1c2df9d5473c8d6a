//! The calls for the lifecycle rules of a bucket (R164). What Pando cannot carry out exactly is refused.

use std::collections::BTreeSet;

use pando_proto::mds::AgeRule;
use pando_proto::mds::age_rule::Form;
use s3s::dto::*;

use super::calls::Call;
use crate::error::{Code, Error, Result};

const SECONDS_PER_DAY: u64 = 86_400;
const MAX_ID_CHARS: usize = 255;

fn lacking(what: &str) -> Error {
    Code::NotImplemented
        .because(format!("a lifecycle rule cannot have {what} here: use a prefix, and a number of days"))
}

/// Returns the prefix of a rule whose filter has nothing else.
fn prefix_of(rule: &LifecycleRule) -> Result<String> {
    let filter = rule.filter.clone().unwrap_or_default();
    let and = filter.and.unwrap_or_default();
    if filter.tag.is_some() || and.tags.is_some_and(|tags| !tags.is_empty()) {
        return Err(lacking("tags"));
    }
    let sizes = [filter.object_size_greater_than, filter.object_size_less_than];
    if sizes.into_iter().chain([and.object_size_greater_than, and.object_size_less_than]).any(|size| size.is_some()) {
        return Err(lacking("a filter by size"));
    }
    let mut prefixes =
        [rule.prefix.clone(), filter.prefix, and.prefix].into_iter().flatten().filter(|it| !it.is_empty());
    match (prefixes.next(), prefixes.next()) {
        (prefix, None) => Ok(prefix.unwrap_or_default()),
        _ => Err(Code::MalformedXML.because("a lifecycle rule has one prefix at most")),
    }
}

fn form_of(rule: &LifecycleRule) -> Form {
    match &rule.filter {
        None if rule.prefix.is_some() => Form::BarePrefix,
        Some(filter) if filter.and.is_some() => Form::And,
        Some(filter) if filter.prefix.is_none() && rule.prefix.is_none() => Form::EmptyFilter,
        _ => Form::Unspecified,
    }
}

fn seconds_of(days: Option<i32>) -> Result<u64> {
    match days {
        None => Ok(0),
        Some(days @ 1..) => Ok(u64::from(days.unsigned_abs()) * SECONDS_PER_DAY),
        Some(_) => Err(Code::InvalidArgument.because("the days in a lifecycle rule are at least 1")),
    }
}

fn to_age(rule: &LifecycleRule) -> Result<AgeRule> {
    let expiration = rule.expiration.clone().unwrap_or_default();
    if rule.transitions.iter().flatten().next().is_some() {
        return Err(lacking("a transition"));
    }
    if expiration.date.is_some() {
        return Err(lacking("a date"));
    }
    let has_versions = rule.noncurrent_version_transitions.iter().flatten().next().is_some()
        || rule.noncurrent_version_expiration.is_some()
        || expiration.expired_object_delete_marker == Some(true);
    if has_versions {
        return Err(lacking("an action for versions"));
    }
    let upload_days = rule.abort_incomplete_multipart_upload.as_ref().and_then(|it| it.days_after_initiation);
    let age = AgeRule {
        id: rule.id.clone().unwrap_or_default(),
        prefix: prefix_of(rule)?.into(),
        form: form_of(rule).into(),
        file_seconds: seconds_of(expiration.days)?,
        upload_seconds: seconds_of(upload_days)?,
        is_disabled: match rule.status.as_str() {
            ExpirationStatus::ENABLED => false,
            ExpirationStatus::DISABLED => true,
            _ => return Err(Code::MalformedXML.because("the status of a lifecycle rule is Enabled or Disabled")),
        },
    };
    if age.file_seconds == 0 && age.upload_seconds == 0 {
        return Err(Code::InvalidRequest.because("a lifecycle rule needs days, for objects or for uploads"));
    }
    if age.id.chars().count() > MAX_ID_CHARS {
        return Err(Code::InvalidArgument.because("the ID of a lifecycle rule has up to 255 characters"));
    }
    Ok(age)
}

/// Returns a rule for S3. Its days are rounded up, so a client that stores the answer again removes nothing earlier.
fn to_rule((index, age): (usize, AgeRule)) -> LifecycleRule {
    let days_of =
        |seconds: u64| (seconds > 0).then(|| i32::try_from(seconds.div_ceil(SECONDS_PER_DAY)).unwrap_or(i32::MAX));
    let prefix = Some(String::from_utf8_lossy(&age.prefix).into_owned());
    let mut filter = LifecycleRuleFilter::default();
    let mut bare_prefix = None;
    match age.form() {
        Form::Unspecified => filter.prefix = prefix,
        Form::EmptyFilter => {}
        Form::BarePrefix => bare_prefix = prefix,
        Form::And => filter.and = Some(LifecycleRuleAndOperator { prefix, ..Default::default() }),
    }
    LifecycleRule {
        id: Some(if age.id.is_empty() { format!("pando-{}", index + 1) } else { age.id }),
        status: ExpirationStatus::from_static(if age.is_disabled {
            ExpirationStatus::DISABLED
        } else {
            ExpirationStatus::ENABLED
        }),
        filter: bare_prefix.is_none().then_some(filter),
        expiration: days_of(age.file_seconds)
            .map(|days| LifecycleExpiration { days: Some(days), ..Default::default() }),
        abort_incomplete_multipart_upload: days_of(age.upload_seconds)
            .map(|days| AbortIncompleteMultipartUpload { days_after_initiation: Some(days) }),
        noncurrent_version_expiration: None,
        noncurrent_version_transitions: None,
        prefix: bare_prefix,
        transitions: None,
    }
}

pub(super) async fn get_bucket_lifecycle_configuration(
    call: &mut Call,
    input: GetBucketLifecycleConfigurationInput,
) -> Result<GetBucketLifecycleConfigurationOutput> {
    let ages = call.buckets.get(&input.bucket)?.expiry().await?.ages;
    if ages.is_empty() {
        return Err(Code::NoSuchLifecycleConfiguration.because("the bucket has no lifecycle rules"));
    }
    Ok(GetBucketLifecycleConfigurationOutput {
        rules: Some(ages.into_iter().enumerate().map(to_rule).collect()),
        // Terraform waits until it reads this back. It concerns only transitions.
        transition_default_minimum_object_size: Some(TransitionDefaultMinimumObjectSize::from_static(
            TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K,
        )),
    })
}

pub(super) async fn put_bucket_lifecycle_configuration(
    call: &mut Call,
    input: PutBucketLifecycleConfigurationInput,
) -> Result<PutBucketLifecycleConfigurationOutput> {
    let rules = input.lifecycle_configuration.map(|it| it.rules).unwrap_or_default();
    if rules.is_empty() {
        return Err(Code::MalformedXML.because("a lifecycle has at least one rule: DeleteBucketLifecycle removes all"));
    }
    let ages = rules.iter().map(to_age).collect::<Result<Vec<_>>>()?;
    let mut ids = BTreeSet::new();
    if ages.iter().any(|age| !age.id.is_empty() && !ids.insert(&age.id)) {
        return Err(Code::InvalidArgument.because("each lifecycle rule needs an ID of its own"));
    }
    call.buckets.get(&input.bucket)?.set_ages(ages).await.map(|()| Default::default())
}

pub(super) async fn delete_bucket_lifecycle(
    call: &mut Call,
    input: DeleteBucketLifecycleInput,
) -> Result<DeleteBucketLifecycleOutput> {
    call.buckets.get(&input.bucket)?.remove_ages().await.map(|()| Default::default())
}
