//! Runs simulated networks through scripted scenarios and seeded random traces.

mod churn;
mod histories;
mod homes;
mod offices;
mod pins;
mod scenarios;
mod sites;
mod small;
mod steps;
