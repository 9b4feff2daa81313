-- Run as the superuser in database shop. Every kind of object that an import must carry.
create extension hstore;
create extension pg_stat_statements;
set role app;
create schema "odd ""name";
create type mood as enum ('sad', 'fine');
create domain positive as int check (value > 0);
create table people (
    id bigint generated always as identity primary key,
    name text not null unique,
    shouted text generated always as (upper(name)) stored,
    mood mood default 'fine',
    rank positive,
    tags hstore,
    born timestamptz default now(),
    balance money default 1234.5,
    ratio float8 default 1 / 3.0,
    notes json default '{"a":  1}'
);
insert into people (name, rank, tags) select 'p' || n, n, hstore('n', n::text) from generate_series(1, 500) n;
create index people_rank on people (rank) where rank > 3;
comment on index people_rank is 'built after the rows';
create table events (
    id serial, day date, person bigint references people on delete cascade, body text, primary key (id, day)
) partition by range (day);
create table events_old partition of events for values from (minvalue) to ('2026-01-01');
create table events_new partition of events default;
create index on events (person);
insert into events (day, person, body)
    select date '2025-12-20' + n % 30, 1 + n % 500, repeat(md5(n::text), 1 + n % 200) from generate_series(1, 3000) n;
create table "odd ""name"."a'b" (code text not null, "select" int);
create unique index by_code on "odd ""name"."a'b" (code);
alter table "odd ""name"."a'b" replica identity using index by_code;
insert into "odd ""name"."a'b" values ('é', 1), (E'\\', -1);
alter table "odd ""name"."a'b" add constraint not_yet check ("select" > 0) not valid;

-- A trigger that fires on a subscriber too would write each audit row twice.
create table audit (id serial primary key, what text);
create function note() returns trigger language plpgsql as
    $$ begin insert into public.audit (what) values (new.name); return new; end $$;
create trigger noted after insert on people for each row execute function note();
alter table people enable always trigger noted;
create table secrets (id int primary key, owner name default current_user);
insert into secrets values (1, 'app'), (2, 'analyst');
alter table secrets enable row level security;
create policy own on secrets using (owner = current_user);

-- It finds the other only with the usual search_path.
create function is_small(int) returns bool language sql immutable as 'select $1 < 10';
create function fits(int) returns bool language plpgsql immutable as 'begin return is_small($1); end';
create table checked (n int primary key check (fits(n)));
create function inlined(int) returns bool language sql immutable as 'select is_small($1)';
create index on checked (fits(n), inlined(n));
insert into checked values (1);

create view moods as select p.id, p.name, count(*) from people p join events e on e.person = p.id group by p.id;
create materialized view totals as select count(*) people from moods;
create materialized view doubled as select 2 * (select people from totals) people;
create materialized view never as select 1 one with no data;
create sequence tickets start 70 increment 7;
select nextval('tickets');
create sequence unused;
alter sequence unused restart 40;
create unlogged table scratch (id int primary key);
select lo_from_bytea(4242, convert_to(repeat('large', 500000), 'UTF8'));
comment on large object 4242 is 'a document';
grant select on large object 4242 to analyst;
grant select on people, secrets to analyst;
alter default privileges grant select on tables to analyst;
create publication own_publication for table people;
reset role;

-- As on Amazon RDS, where their owners are no superusers.
create function nothing() returns event_trigger language plpgsql as 'begin end';
create event trigger on_ddl on ddl_command_end execute function nothing();
create foreign data wrapper wrapper;
alter role master superuser;
alter event trigger on_ddl owner to master;
alter foreign data wrapper wrapper owner to master;
alter role master nosuperuser;
