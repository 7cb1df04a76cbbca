//! Static types of expressions, and the declarations that describe the data behind a variable.

use std::fmt;
use std::sync::Arc;

/// The static type of an expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    /// Known only at run time.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    List(Arc<Type>),
    Map(Arc<Type>, Arc<Type>),
    Optional(Arc<Type>),
    /// The type of a type: `int` has the type `type(int)`.
    Type(Arc<Type>),
    /// A library's type, such as `kubernetes.URL`.
    Opaque(&'static str),
    Object(Arc<ObjectType>),
    /// A type parameter of an overload, or a type that the checker has yet to infer.
    Param(u32),
    /// The type of an expression that failed to check.
    Error,
}

impl Type {
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(item))
    }

    pub fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new(key), Arc::new(value))
    }

    pub fn optional(value: Type) -> Type {
        Type::Optional(Arc::new(value))
    }

    /// Returns the type of the type `of`.
    pub fn type_of(of: Type) -> Type {
        Type::Type(Arc::new(of))
    }

    /// Declares an object type that no schema describes. The field names are used as they are, without escaping.
    pub fn object<'a>(name: &str, fields: impl IntoIterator<Item = (&'a str, Type)>) -> Type {
        let fields = fields.into_iter().map(|(name, field)| DeclField {
            name: name.into(),
            escaped: Some(name.into()),
            decl: Arc::new(DeclType::of(field)),
        });
        Type::Object(Arc::new(ObjectType::new(name, fields.collect())))
    }

    /// Declares an object type in which every field exists and has the type `dyn`, such as `Object.spec`.
    pub fn open_object(name: &str) -> Type {
        Type::Object(Arc::new(ObjectType { open: true, ..ObjectType::new(name, Vec::new()) }))
    }
}

/// Formats the type as cel-go's error messages do.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Dyn => "dyn",
            Type::Null => "null",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Duration => "duration",
            Type::Timestamp => "timestamp",
            Type::List(item) => return write!(f, "list({item})"),
            Type::Map(key, value) => return write!(f, "map({key}, {value})"),
            Type::Optional(value) => return write!(f, "optional_type({value})"),
            Type::Type(of) => return write!(f, "type({of})"),
            Type::Opaque(name) => name,
            Type::Object(object) => &object.name,
            Type::Param(number) => return write!(f, "_var{number}"),
            Type::Error => "!error!",
        })
    }
}

/// An object with named fields.
#[derive(Debug)]
pub struct ObjectType {
    name: Box<str>,
    /// Sorted by `name`.
    fields: Vec<DeclField>,
    /// Indexes into `fields`, sorted by `escaped`.
    by_escaped: Vec<usize>,
    open: bool,
}

impl ObjectType {
    pub fn new(name: &str, mut fields: Vec<DeclField>) -> ObjectType {
        fields.sort_by(|a, b| a.name.cmp(&b.name));
        let mut by_escaped: Vec<usize> = (0..fields.len()).collect();
        by_escaped.sort_by_key(|index| fields.get(*index).map(|field| &field.escaped));
        ObjectType { name: name.into(), fields, by_escaped, open: false }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns true if every field exists, with the type `dyn`.
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// Returns the fields in the order of their JSON names.
    pub fn fields(&self) -> &[DeclField] {
        &self.fields
    }

    /// Finds a field by its name in JSON.
    pub fn property(&self, name: &str) -> Option<&DeclField> {
        self.fields.get(self.fields.binary_search_by(|field| (*field.name).cmp(name)).ok()?)
    }

    /// Finds a field by its name in an expression. A reserved word such as `namespace` needs no escaping.
    pub fn field(&self, name: &str) -> Option<&DeclField> {
        let escaped = |index: &usize| self.fields.get(*index).and_then(|field| field.escaped.as_deref());
        match self.by_escaped.binary_search_by(|index| escaped(index).cmp(&Some(name))) {
            Ok(found) => self.fields.get(*self.by_escaped.get(found)?),
            Err(_) if RESERVED_WORDS.contains(&name) => self.property(name),
            Err(_) => None,
        }
    }
}

/// Two places in a schema have different types even if their fields are equal, as in Kubernetes.
impl PartialEq for ObjectType {
    fn eq(&self, other: &ObjectType) -> bool {
        std::ptr::eq(self, other) || (self.name == other.name && !self.name.ends_with(TRUNCATED))
    }
}

/// Ends a type name that was too long to keep. Such a name does not identify its type.
pub(crate) const TRUNCATED: &str = "...";

/// The words that Kubernetes escapes as `__word__`.
pub(crate) const RESERVED_WORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// A field of an object.
#[derive(Clone, Debug)]
pub struct DeclField {
    /// The name in JSON.
    pub name: Box<str>,
    /// The name in expressions. `None` if the name cannot be escaped, so that no expression can select the field.
    pub escaped: Option<Box<str>>,
    pub decl: Arc<DeclType>,
}

/// A type, with what a schema adds to it: how to read the JSON, and how large a value can be.
#[derive(Clone, Debug)]
pub struct DeclType {
    pub cel_type: Type,
    pub kind: DeclKind,
    pub nullable: bool,
    /// The maximum number of items, entries or bytes.
    pub max_elements: u64,
    /// The length of the shortest valid JSON, in bytes.
    pub min_serialized_size: u64,
}

impl DeclType {
    /// Declares a value of the given type that no schema describes.
    pub fn of(cel_type: Type) -> DeclType {
        let kind = match &cel_type {
            Type::Object(object) => DeclKind::Object(object.clone()),
            _ => DeclKind::Dyn,
        };
        DeclType { cel_type, kind, nullable: true, max_elements: u64::MAX, min_serialized_size: 1 }
    }
}

/// How JSON is read as a CEL value.
#[derive(Clone, Debug)]
pub enum DeclKind {
    /// No schema: the JSON value decides.
    Dyn,
    IntOrString,
    Bool,
    Int,
    /// Also reads whole numbers as doubles.
    Double,
    String,
    /// A string of format `byte`, in base64.
    Bytes,
    /// A string of format `duration`.
    Duration,
    /// A string of format `date`, read as a timestamp.
    Date,
    /// A string of format `date-time`, read as a timestamp.
    DateTime,
    List(Arc<DeclType>, ListKind),
    /// An object with `additionalProperties`.
    Map(Arc<DeclType>),
    Object(Arc<ObjectType>),
}

/// A list's `x-kubernetes-list-type`, which decides what `==` and `+` do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListKind {
    Atomic,
    Set,
    /// With the JSON names of the key fields.
    Map(Vec<Box<str>>),
}
