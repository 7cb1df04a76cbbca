//! The `spec` of a HorizontalPodAutoscaler, which is stored as `autoscaling/v2` with its defaults.

use std::time::Duration;

use serde_json::Value;

use crate::scale::ScaleTarget;
use shoal_kube::json::{at, list, number, text};
use shoal_model::{Quantity, ResourceId};

pub const AUTOSCALERS: ResourceId = ResourceId::new("autoscaling", "horizontalpodautoscalers");
/// The controller's name, as in Kubernetes.
pub const CONTROLLER: &str = "horizontal-pod-autoscaler";
/// The interval of Kubernetes' decisions and samples.
pub const SYNC_PERIOD: Duration = Duration::from_secs(15);
/// The defaults of kube-controller-manager's flags.
const SCALE_DOWN_WINDOW: Duration = Duration::from_mins(5);
const TOLERANCE: f64 = 0.1;

#[derive(Debug, Clone, PartialEq)]
pub struct AutoscalerSpec {
    pub target: ScaleTarget,
    pub min_replicas: i32,
    pub max_replicas: i32,
    pub metrics: Vec<MetricSpec>,
    pub up: ScalingRules,
    pub down: ScalingRules,
}

#[derive(Debug, Clone, PartialEq)]
pub struct MetricSpec {
    pub source: MetricSource,
    /// The name of the resource or of the metric.
    pub name: String,
    pub goal: MetricGoal,
    /// The source's object in the `spec`, such as the value of `pods`.
    pub fields: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricSource {
    Resource,
    ContainerResource,
    Pods,
    Object,
    External,
}

/// The `target` of a metric. Values are in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricGoal {
    /// Percent of the requests.
    Utilization(i64),
    AverageValue(i64),
    Value(i64),
    /// The field that the source or the target's type needs is not set.
    Unset,
}

/// The `behavior` of one direction.
#[derive(Debug, Clone, PartialEq)]
pub struct ScalingRules {
    pub window: Duration,
    pub tolerance: f64,
    pub select: SelectPolicy,
    pub policies: Vec<RatePolicy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SelectPolicy {
    Max,
    Min,
    Disabled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RatePolicy {
    pub step: RateStep,
    pub period: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateStep {
    Pods(i64),
    Percent(i64),
    /// Up to twice the replicas, or to four: the limit of an autoscaler without `behavior`.
    Double,
}

impl AutoscalerSpec {
    pub fn read(autoscaler: &Value) -> Self {
        let count = |value: &Value| i32::try_from(value.as_i64().unwrap_or(1).max(0)).unwrap_or(i32::MAX);
        let spec = at(autoscaler, "/spec");
        let min_replicas = count(at(spec, "/minReplicas"));
        let mut up = ScalingRules::read(at(spec, "/behavior/scaleUp"), Duration::ZERO);
        if up.policies.is_empty() {
            up.policies.push(RatePolicy { step: RateStep::Double, period: SYNC_PERIOD });
        }
        Self {
            target: ScaleTarget {
                api_version: text(spec, "/scaleTargetRef/apiVersion").to_owned(),
                kind: text(spec, "/scaleTargetRef/kind").to_owned(),
                namespace: text(autoscaler, "/metadata/namespace").to_owned(),
                name: text(spec, "/scaleTargetRef/name").to_owned(),
            },
            min_replicas,
            max_replicas: count(at(spec, "/maxReplicas")).max(min_replicas).max(1),
            metrics: list(spec, "/metrics").iter().map(MetricSpec::read).collect(),
            up,
            down: ScalingRules::read(at(spec, "/behavior/scaleDown"), SCALE_DOWN_WINDOW),
        }
    }

    /// Whether both autoscalers name one workload, in any version.
    pub fn has_target_of(&self, other: &Self) -> bool {
        let (own, other) = (&self.target, &other.target);
        own.name == other.name && own.kind == other.kind && own.group_version().0 == other.group_version().0
    }
}

impl MetricSpec {
    fn read(metric: &Value) -> Self {
        let source = match text(metric, "/type") {
            "ContainerResource" => MetricSource::ContainerResource,
            "Pods" => MetricSource::Pods,
            "Object" => MetricSource::Object,
            "External" => MetricSource::External,
            _ => MetricSource::Resource,
        };
        let fields = at(metric, &format!("/{}", source.field())).clone();
        let name = text(&fields, if source.is_resource() { "/name" } else { "/metric/name" }).to_owned();
        Self { source, name, goal: MetricGoal::read(source, at(&fields, "/target")), fields }
    }

    /// The container of a `ContainerResource` metric.
    pub fn container(&self) -> Option<&str> {
        (self.source == MetricSource::ContainerResource).then(|| text(&self.fields, "/container"))
    }

    /// The group, kind and name of the object of an Object metric.
    pub fn described_object(&self) -> (&str, &str, &str) {
        let object = at(&self.fields, "/describedObject");
        let group = text(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group);
        (group, text(object, "/kind"), text(object, "/name"))
    }

    pub fn is_cpu(&self) -> bool {
        self.source.is_resource() && self.name == "cpu"
    }

    /// The metric's name in conditions and events.
    pub fn description(&self) -> String {
        let name = &self.name;
        match (self.source, self.goal) {
            (MetricSource::Resource, MetricGoal::Utilization(_)) => {
                format!("{name} resource utilization (percentage of request)")
            }
            (MetricSource::ContainerResource, MetricGoal::Utilization(_)) => {
                format!("{name} container resource utilization (percentage of request)")
            }
            (MetricSource::Resource | MetricSource::ContainerResource, _) => format!("{name} resource"),
            (MetricSource::Pods, _) => format!("pods metric {name}"),
            (MetricSource::Object, _) => format!("{} metric {name}", text(&self.fields, "/describedObject/kind")),
            (MetricSource::External, _) => format!("external metric {name}"),
        }
    }
}

impl MetricSource {
    /// The source's field in a `MetricSpec` and a `MetricStatus`.
    pub fn field(self) -> &'static str {
        match self {
            Self::Resource => "resource",
            Self::ContainerResource => "containerResource",
            Self::Pods => "pods",
            Self::Object => "object",
            Self::External => "external",
        }
    }

    /// The reason of the condition and the event if the metric is unavailable.
    pub fn failure_reason(self) -> &'static str {
        match self {
            Self::Resource => "FailedGetResourceMetric",
            Self::ContainerResource => "FailedGetContainerResourceMetric",
            Self::Pods => "FailedGetPodsMetric",
            Self::Object => "FailedGetObjectMetric",
            Self::External => "FailedGetExternalMetric",
        }
    }

    pub fn is_resource(self) -> bool {
        matches!(self, Self::Resource | Self::ContainerResource)
    }

    /// Whether each pod has a value. Other metrics exist without pods.
    pub fn is_per_pod(self) -> bool {
        !matches!(self, Self::Object | Self::External)
    }
}

impl MetricGoal {
    /// As in Kubernetes, only an Object metric goes by the target's `type`. The others go by the field that is set.
    fn read(source: MetricSource, target: &Value) -> Self {
        let positive = |pointer| milli_value(at(target, pointer)).filter(|millis| *millis > 0);
        let average = positive("/averageValue").map(Self::AverageValue);
        let value = positive("/value").map(Self::Value);
        let percent = Some(number(target, "/averageUtilization")).filter(|percent| *percent > 0);
        let goal = match source {
            MetricSource::Resource | MetricSource::ContainerResource => average.or(percent.map(Self::Utilization)),
            MetricSource::Object if text(target, "/type") == "Value" => value,
            MetricSource::Object | MetricSource::Pods => average,
            MetricSource::External => average.or(value),
        };
        goal.unwrap_or(Self::Unset)
    }
}

impl ScalingRules {
    fn read(rules: &Value, default_window: Duration) -> Self {
        let policy = |policy: &Value| {
            let value = number(policy, "/value");
            let step = if text(policy, "/type") == "Pods" { RateStep::Pods(value) } else { RateStep::Percent(value) };
            RatePolicy { step, period: Duration::from_secs(at(policy, "/periodSeconds").as_u64().unwrap_or(0)) }
        };
        Self {
            window: at(rules, "/stabilizationWindowSeconds").as_u64().map_or(default_window, Duration::from_secs),
            tolerance: quantity(at(rules, "/tolerance")).map_or(TOLERANCE, |amount| amount.nano as f64 / 1e9),
            select: match text(rules, "/selectPolicy") {
                "Min" => SelectPolicy::Min,
                "Disabled" => SelectPolicy::Disabled,
                _ => SelectPolicy::Max,
            },
            policies: list(rules, "/policies").iter().map(policy).collect(),
        }
    }
}

/// A quantity in thousandths, rounded up.
pub(super) fn milli_value(value: &Value) -> Option<i64> {
    quantity(value).map(Quantity::millis)
}

fn quantity(value: &Value) -> Option<Quantity> {
    match value {
        Value::String(text) => Quantity::parse(text),
        Value::Number(number) => Quantity::parse(&number.to_string()),
        _ => None,
    }
}
