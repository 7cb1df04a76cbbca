//! Encryption of pod traffic without a setting.
