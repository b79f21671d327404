-- The schema of docs/tasks/pipelines.md, carried to PostgreSQL as the header of pipeline_warehouse.py advises.
create table sources (name text primary key);
insert into sources values ('orders');

create table raw (
    source text not null,
    id bigint not null,
    seq bigint not null,
    night date not null,
    amount numeric not null check (amount = trunc(amount)),
    deleted boolean not null,
    loaded bigint not null,
    primary key (source, id)
);

create table sales (night date primary key, revenue bigint check (revenue < 1e9), stamp text);

create table fence (token bigint not null, build bigint not null, code text not null, first_night date not null);
insert into fence values (0, 0, '', '-infinity');

create function only_forwards() returns trigger language plpgsql as $$ begin
    if new.token < old.token then raise 'a later run has written'; end if;
    if new.build < old.build then raise 'BUILD is older than the warehouse''s'; end if;
    if new.build = old.build and new.code != old.code then raise 'this BUILD was used for other code'; end if;
    if new.first_night < old.first_night then raise 'closed nights stay closed'; end if;
    return new;
end $$;
create trigger only_forwards before update on fence for each row execute function only_forwards();

create function keep_open_nights() returns trigger language plpgsql as $$ begin
    if tg_op = 'TRUNCATE' or old.night >= (select first_night from fence) then
        raise 'raise first_night before you prune';
    end if;
    return old;
end $$;
create trigger keep_open_nights before delete on raw for each row execute function keep_open_nights();
create trigger keep_all_nights before truncate on raw execute function keep_open_nights();

create view stale as
select night, format('%s:%s:%s', build, count(*) filter (where not deleted), max(loaded)) as stamp
from fence, (select night from raw union select night from sales) nights left join raw using (night)
where night >= first_night and night < (now() at time zone 'UTC')::date group by night, build
except select night, stamp from sales;

create view late as
select name || ' has no rows for last night' as problem from sources
except select source || ' has no rows for last night' from raw
where night between (now() at time zone 'UTC' - interval '30 hours')::date and (now() at time zone 'UTC')::date;
